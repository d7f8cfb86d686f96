"""Accounts and their privileges, loaded from `serve.users_file`: a YAML file or a directory.

The file is a list. Each item has a `user` and one of:

- `password`: the password itself. Only `password: ""` means no password.
- `password_file`: a file with the password, relative to the users file. A trailing newline is ignored, and an empty
  file is rejected.
- `auth_string`: a hash from mysql.user.authentication_string: ``*`` and 40 hexadecimal digits for
  mysql_native_password, or ``$A$005$...`` for caching_sha2_password. Since that salt has unprintable bytes, ``0x`` and
  hexadecimal digits are accepted too, as SHOW CREATE USER prints them with print_identified_with_as_hex.

Optional keys:

- `plugins`: in order of preference. The default is both plugins for a password, and its own for an auth_string.
- `privileges`: named as in GRANT (see `privileges`). The default is those of a replica.
- `require_tls`: true to reject this user without TLS.
- `query_as`: an account on the source (`user`, and `password` or `password_file`) for query pass-through.
- `tables`: `include` and `exclude` patterns for the tables whose changes the user receives (see `binlog.filtering`).
- `uncompress_events`: true to send compressed events as ordinary ones.
- `keep_table_ids`: true to send the source's own table ids, even after a change of source.

A directory, such as a mounted Secret, has one file per user, named after the user and containing the password. Names
that start with a dot are ignored, because Kubernetes keeps a Secret's versions there. A users.yaml in the directory is
a list as above, which can add users or set options for the others (through `password_file`). A file that it
does not name is a user without a filter, so `_COPY` and `_stray_files` keep a stray copy from becoming one.

While a password in a file is being changed, the old and the new one are valid (see `util.rotating`).

Except for `query_as`, only password hashes are kept in memory. The files are reloaded when one changes. While they
are invalid, no user gains anything, and a user stays only if its own entry is intact and unchanged.
"""

import contextlib
import difflib
import functools
import hmac
import logging
import os
import re
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from kingbus_node.api.replicas import StaleLogin
from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.serve.sql.privileges import READER, Privilege, Privileges, privileges_of
from kingbus_node.util.files import is_dir, is_file
from kingbus_node.util.reloading import ReloadingFile
from kingbus_node.util.rotating import companions, further_secrets
from kingbus_node.util.text_files import decode_password, decode_text, password_hint, read_password
from kingbus_node.util.yaml_text import Document, YamlError, parse_yaml
from kingbus_node.wire.auth import Account, Plugin, Sha2Stored, native_hash, sha2_digest

logger = logging.getLogger(__name__)

_CHECK_SECONDS: Final = 1.0
_MAX_FILE: Final = 1 << 20
_MAX_USER_CHARACTERS: Final = 80  # MariaDB's limit; MySQL's is 32
_MAX_PASSWORD_BYTES: Final = 255
_KEYS: Final = frozenset((
    "user", "password", "password_file", "auth_string", "plugins", "privileges", "require_tls", "query_as", "tables",
    "uncompress_events", "keep_table_ids",
))  # fmt: skip
_LIST: Final = "users.yaml"
"""The file in a users directory that holds a YAML list instead of a password."""
_MISNAMED_LISTS: Final = frozenset(("users.yaml", "users.yml", "user.yaml", "user.yml", "users.yaml.txt"))
_COPY: Final = re.compile(
    r".*(?:[~#]|[ (].*|\.(?:bak|backup|copy|new|old|orig|prev|rej|save|sw[a-p]|te?mp|txt|dpkg-\w+|rpm\w+)[-._\d]*)",
    re.IGNORECASE | re.DOTALL,
)
"""The names that editors, package managers and people give to a copy of a file."""
_ITEM_START: Final = re.compile(r"^ *-(?=\s)", re.MULTILINE)
_SIMILAR: Final = 0.75  # the ratio of `difflib` from which one name may be a misspelling of another
_CREDENTIAL_KEYS: Final = ("password", "password_file", "auth_string")
_ALL_PLUGINS: Final = (Plugin.CACHING_SHA2, Plugin.NATIVE)


@dataclass(frozen=True, slots=True)
class QueryAccount:
    """The account at the source under which a user's queries run."""

    user: str
    password: bytes = field(repr=False)


@dataclass(slots=True)
class User(Account):
    """An account with its permissions. `hint` is added to the log line when a login fails.

    `files` are the password files that its list item names, or None for a user of a directory that has no item.
    """

    privileges: Privileges = READER
    require_tls: bool = False
    hint: str = ""
    query_as: QueryAccount | None = None
    tables: TableFilter | None = None
    uncompress_events: bool = False
    keep_table_ids: bool = False
    files: tuple[Path, ...] | None = None

    def has_replaced(self, credential: Account) -> bool:
        """Return whether the password of an earlier login is not, or cannot be shown to be, the user's current one."""
        return not _has_same_password(self, credential)

    def why_stale(self, credential: Account, *, has_tls: bool) -> StaleLogin | None:
        """Return why a replica that logged in earlier with `credential` would be refused now, or None."""
        if Privilege.REPLICATION_SLAVE not in self.privileges:  # also while the password file is missing
            return StaleLogin.PRIVILEGE
        if self.require_tls and not has_tls:
            return StaleLogin.TLS
        if any(_has_same_password(valid, credential) for valid in (self, *self.further)):
            return None
        has_plaintext = self.empty or None not in (self.native, self.sha2)  # an auth_string gives only one of them
        return StaleLogin.PASSWORD if has_plaintext else StaleLogin.AUTH_STRING


def _has_same_password(first: Account, second: Account) -> bool:
    """Return whether two accounts have a hash in common. Hashes of different plugins or salts prove nothing."""
    pairs = (first.native, second.native), (first.sha2, second.sha2), (first.sha2_stored, second.sha2_stored)
    return (first.empty and second.empty) or any(one is not None and one == other for one, other in pairs)


class UsersError(Exception):
    """An invalid or unreadable users file. The message contains no secrets."""


class _NoPasswordError(UsersError):
    """A missing password file for `user`."""

    def __init__(self, text: str, user: str) -> None:
        super().__init__(text)
        self.user = user


def _read[Content: (str, bytes)](path: Path, decode: Callable[[bytes], Content]) -> Content:
    try:
        with path.open("rb") as file:
            data = file.read(_MAX_FILE + 1)
        if len(data) > _MAX_FILE:
            raise UsersError(f"{path}: expected at most {_MAX_FILE} bytes")
        return decode(data)
    except OSError as problem:
        raise UsersError(f"{path}: cannot be read: {problem.strerror}") from problem


def _read_password(path: Path, user: str) -> bytes:
    """Read a password file. Reject an empty one (an unset variable, an unfinished write): anyone could log in."""
    password = _read(path, decode_password)
    if not password.strip():
        raise UsersError(
            f"{path}: the password file of user {user!r} is empty. Write the password into it; an account without a "
            f'password needs `password: ""` in {_LIST}'
        )
    return password


def _read_list(path: Path) -> Document:
    try:
        return parse_yaml(_read(path, decode_text))
    except YamlError as problem:
        key = (
            f" ({problem.duplicate}). Begin each user with a dash, and give each key once"
            if problem.duplicate in _KEYS
            else ""
        )
        raise UsersError(f"{path}: {problem}{key}") from None


def load_users(path: Path) -> tuple[dict[str, User], tuple[Path, ...]]:
    """Return the accounts by user name, and the paths to watch for changes. Raises `UsersError`."""
    try:
        if is_dir(path):
            return _load_directory(path)
        accounts, extra = _load_list(path)
    except OSError as problem:
        raise UsersError(f"{path}: cannot be read: {problem.strerror}") from problem
    except ValueError:  # NUL in a file name, or a lone surrogate in a password
        raise UsersError(f"{path}: contains an invalid character, such as NUL or a lone surrogate") from None
    return accounts, (path, *extra)


def replication_user(path: Path) -> str | None:
    """Return the first user with the REPLICATION SLAVE privilege that receives the binlogs unchanged, or None."""
    try:
        accounts, _ = load_users(path)
    except UsersError:
        return None
    unchanged = (user for user in accounts.values() if user.tables is None and not user.uncompress_events)
    return next((user.user for user in unchanged if Privilege.REPLICATION_SLAVE in user.privileges), None)


def filter_warnings(accounts: Mapping[str, User]) -> list[str]:
    """Return a sentence for each user that has only a password file, if others have table filters."""
    has_filters = any(user.tables for user in accounts.values())
    unlisted = [name for name, user in accounts.items() if has_filters and user.files is None]
    return [f"user {name!r}: is not in {_LIST}, so it receives all tables. List it there" for name in unlisted]


def filter_mistakes(accounts: Mapping[str, User]) -> dict[str, str]:
    """Return a sentence for each user whose table filter has a mistake. The node still starts for the others."""
    mistakes = {name: user.tables.find_mistake() for name, user in accounts.items() if user.tables}
    return {name: f"user {name!r} cannot log in: {mistake}" for name, mistake in mistakes.items() if mistake}


def plaintext_password(path: Path, user: str) -> str | None:
    """Return a user's plaintext password, or None if the users file does not have it."""
    try:
        file = path / _LIST if is_dir(path) else path
        listed = _read_list(file).value if is_file(file) else None
        for item in listed if isinstance(listed, list) else ():
            if item["user"] == user:
                if item.get("password") is not None:
                    return str(item["password"])
                return _read_password(file.parent / item["password_file"], user).decode()
        return _read_password(path / user, user).decode() if is_dir(path) and user != _LIST else None
    except UsersError, OSError, ValueError, TypeError, KeyError:
        return None


def _load_list(path: Path, missing: list[_NoPasswordError] | None = None) -> tuple[dict[str, User], list[Path]]:
    """Read a YAML list of users. For a directory, `missing` collects the password files that do not exist yet: they may
    come from another Secret. Those users cannot log in until then.
    """
    document = _read_list(path)
    if document.value is None and missing is not None:
        raise UsersError(f"{path}: is empty. List the users, or write [] to give every user all tables")
    items = [] if document.value is None else document.value
    if not isinstance(items, list):
        raise UsersError(f"{path}: expected a list of users, found {_describe_type(items)}")

    def place(number: int, key: str) -> str:
        line = document.line(number, key)
        return f"{path}: line {line}: [{number}]" + (f".{key}" if key in _KEYS else "")

    accounts: dict[str, User] = {}
    first_items: dict[str, object] = {}
    files: list[Path] = []
    for number, item in enumerate(items):
        where = functools.partial(place, number)
        try:
            account, extra = _parse_user(where, item, path.parent)
        except _NoPasswordError as problem:
            if missing is None:
                raise
            missing.append(problem)
            account = User(problem.user, _ALL_PLUGINS, privileges=frozenset())
            extra = _password_files(item, path.parent)
        # Also without a password: the user's open sessions take their filter from here.
        _add_stream_options(account, where, item)
        account.files = tuple(extra)
        if account.empty and not document.is_quoted(number, "password"):  # `password: |` with nothing below it
            raise UsersError(f'{where("password")} ({account.user}): is empty. Write the password, or "" for none')
        # A loop that appends a user to each host's list repeats the item, since those are links to one file.
        if first_items.setdefault(account.user, item) != item:
            raise UsersError(f"{where('user')}: {account.user!r} is listed twice: expected each user once")
        accounts[account.user] = account
        files += extra
    return accounts, files


def _add_stream_options(account: User, where: Callable[[str], str], item: Mapping[str, object]) -> None:
    account.tables = _parse_tables(where("tables"), account.user, item["tables"]) if "tables" in item else None
    uncompress = item.get("uncompress_events", False)
    account.uncompress_events = _parse_boolean(where("uncompress_events"), account.user, uncompress)
    account.keep_table_ids = _parse_boolean(where("keep_table_ids"), account.user, item.get("keep_table_ids", False))


def _unchanged_users(path: Path, previous: Mapping[str, User]) -> set[str]:
    """Return those of the `previous` users that invalid files still define in the same way.

    A file that cannot be read shows no change: an editor may have moved it away, or the process may lack descriptors.
    """
    try:
        directory = path if is_dir(path) else path.parent
        has_list = directory != path or any(user.files is not None for user in previous.values())
        items = [*_intact_items(_read(path / _LIST if directory == path else path, decode_text))] if has_list else []
    except UsersError, OSError:
        return set(previous)
    by_name = {str(item.get("user")): item for item in items}

    def is_unchanged(user: User) -> bool:
        try:
            if user.user in by_name:
                now, files = _parse_user(str, by_name[user.user], directory)
                _add_stream_options(now, str, by_name[user.user])
                now.files = tuple(files)
            elif user.files is None:
                now = _with_password_file("", user.user, directory / user.user, None)
            else:
                return False
        except (UsersError, OSError, ValueError) as problem:
            return isinstance(problem.__cause__, OSError)
        return replace(now, sha2=user.sha2) == user  # a login may have cached that hash

    return {name for name, user in previous.items() if is_unchanged(user)}


def _intact_items(text: str) -> Iterator[Mapping[str, object]]:
    """Yield the items of a list. If it is not valid YAML, yield those that are when they are parsed one by one."""
    with contextlib.suppress(YamlError):
        items = parse_yaml(text).value
        yield from (item for item in items if isinstance(item, Mapping)) if isinstance(items, list) else ()
        return
    dashes = [*_ITEM_START.finditer(text)]
    starts = [dash.start() for dash in dashes if len(dash[0]) <= len(dashes[0][0])]
    if len(starts) > 1:
        for start, end in zip(starts, [*starts[1:], len(text)], strict=True):
            yield from _intact_items(text[start:end])
    elif starts and starts[0]:
        yield from _intact_items(text[starts[0] :])


def _load_directory(directory: Path) -> tuple[dict[str, User], tuple[Path, ...]]:
    # A list that is a broken link must not count as missing, which would lift the filters.
    names = (file for file in directory.iterdir() if not file.name.startswith("."))
    files = sorted(file for file in names if file.name == _LIST or is_file(file))
    listed: dict[str, User] = {}
    excluded: list[Path] = []
    missing: list[_NoPasswordError] = []
    if (directory / _LIST) in files:
        listed, excluded = _load_list(directory / _LIST, missing)
        excluded.append(directory / _LIST)
    elif misnamed := next((file for file in files if file.name.lower() in _MISNAMED_LISTS), None):
        raise UsersError(f"{misnamed}: would be read as a password, and would restrict no user. Rename it to {_LIST}")
    filtered = {os.path.realpath(file) for user in listed.values() if user.tables for file in user.files or ()}
    unlisted = sorted({file for file in files if file.name not in listed}.difference(excluded))
    copies = {file for file in unlisted if _COPY.fullmatch(file.name)}
    accounts = {
        file.name: _with_password_file(str(file), file.name, file, None)
        for file in unlisted
        if file not in copies and os.path.realpath(file) not in filtered
    }
    for file in sorted(copies):
        logger.warning("%s: is not a user, because it is named like a copy of a file. List it in %s", file, _LIST)
    for error in missing:  # warn only on success: an invalid directory is reloaded every second
        logger.warning("%s; user %s cannot log in until the file exists", error, error.user)
    for name, user in _stray_files(accounts, listed, {error.user for error in missing}).items():
        text = "%s: is not a user, because it looks like the password of the filtered user %s. List it in %s"
        logger.warning(text, directory / name, user, _LIST)
        del accounts[name]
    return accounts | listed, (directory, *files, *excluded)


def _stray_files(unlisted: Mapping[str, User], listed: Mapping[str, User], missing: Collection[str]) -> dict[str, str]:
    """Return the unlisted files of a directory that seem to hold a filtered user's password, each with that user.

    Such a file has a similar name, and either the same password (an editor's backup), or the user is among those whose
    password file is `missing` (a misspelling).
    """
    return {
        name: user.user
        for user in listed.values()
        if user.tables is not None
        for name, other in unlisted.items()
        if (user.user in missing or other.native == user.native)
        and any(_is_similar(name, own) for own in (user.user, *(file.name for file in user.files or ())))
    }


def _is_similar(first: str, second: str) -> bool:
    first = first.lower()
    second = second.lower()
    return (
        first.partition(".")[0] == second.partition(".")[0]
        or sorted(first) == sorted(second)
        or difflib.SequenceMatcher(None, first, second).ratio() >= _SIMILAR
    )


def _describe_type(value: object) -> str:
    kinds = {dict: "a mapping", list: "a list", str: "a string", bool: "true or false", type(None): "nothing"}
    return kinds.get(type(value), "a number")


def _parse_user(where: Callable[[str], str], item: object, directory: Path) -> tuple[User, list[Path]]:
    """Parse one item of the users list. Return the user and the password files that the item names.

    `where` returns a key's location for error messages, or the item's location for "".
    """
    if not isinstance(item, Mapping):
        raise UsersError(f"{where('')}: expected a mapping with user and password, found {_describe_type(item)}")
    for key in item:
        if key not in _KEYS:
            # Without a value it may be a password, or the rest of one: {password:secret} and {password: with, comma}.
            found = "a key without a value" if item[key] is None else f"unknown key {key!r}"
            raise UsersError(f"{where(str(key))}: {found}: expected {', '.join(sorted(_KEYS))}")
    user = item.get("user")
    if not isinstance(user, str) or not 1 <= len(user) <= _MAX_USER_CHARACTERS:
        raise UsersError(
            f"{where('user')}: expected a name of 1 to {_MAX_USER_CHARACTERS} characters, found {_describe_type(user)}"
        )
    given = [name for name in _CREDENTIAL_KEYS if item.get(name) is not None]
    if len(given) != 1:
        found = " and ".join(given) or "none"
        raise UsersError(f"{where('')} ({user}): expected one of {', '.join(_CREDENTIAL_KEYS)}, found {found}")
    kind = given[0]
    credential = item[given[0]]
    if not isinstance(credential, str):
        raise UsersError(
            f"{where(kind)} ({user}): expected a string (put it in quotes), found {_describe_type(credential)}"
        )
    # A key whose items are commented out is null. It must not count as absent, which allows everything.
    plugins = _parse_plugins(where("plugins"), user, item["plugins"]) if "plugins" in item else None
    account = _with_credential(where(kind), user, kind, credential, plugins, directory)
    if plugins is not None and plugins != account.plugins:
        raise UsersError(f"{where('plugins')} ({user}): this auth_string is for {account.plugins[0]} only")
    if "privileges" in item:
        account.privileges = _parse_privileges(where("privileges"), user, item["privileges"])
    account.require_tls = _parse_boolean(where("require_tls"), user, item.get("require_tls", False))
    if "query_as" in item:
        account.query_as = _query_account(f"{where('query_as')} ({user})", user, item["query_as"], directory)
    return account, _password_files(item, directory)


def _password_files(item: Mapping[str, object], directory: Path) -> list[Path]:
    """Return the password files that a list item names, which a users directory must not mistake for users."""
    names = (part.get("password_file") for part in (item, item.get("query_as")) if isinstance(part, Mapping))
    return [directory / name for name in names if isinstance(name, str)]


def _query_account(where: str, user: str, given: object, directory: Path) -> QueryAccount:
    if not isinstance(given, Mapping) or set(given) not in ({"user", "password"}, {"user", "password_file"}):
        raise UsersError(f"{where}: expected a mapping with user and either password or password_file")
    for key, value in given.items():
        if not isinstance(value, str):
            raise UsersError(f"{where}: {key} must be a string (put it in quotes), found {_describe_type(value)}")
    if not 1 <= len(given["user"]) <= _MAX_USER_CHARACTERS:
        raise UsersError(f"{where}: expected a user name of 1 to {_MAX_USER_CHARACTERS} characters")
    if "password" in given:
        return QueryAccount(given["user"], given["password"].encode())
    return QueryAccount(given["user"], _password_file(directory / given["password_file"], user))


def _with_credential(
    where: str, user: str, kind: str, credential: str, plugins: tuple[Plugin, ...] | None, directory: Path
) -> User:
    if kind == "auth_string":
        return _with_auth_string(where, user, credential)
    if kind == "password":
        return _with_password(where, user, credential.encode("utf-8"), plugins)
    return _with_password_file(where, user, directory / credential, plugins)


def _with_password_file(where: str, user: str, file: Path, plugins: tuple[Plugin, ...] | None) -> User:
    account = _with_password(where, user, _password_file(file, user), plugins)
    further = further_secrets(file, read_password)
    account.further = tuple(_with_password(where, user, password, plugins) for password in further)
    return account


def _password_file(file: Path, user: str) -> bytes:
    try:
        return _read_password(file, user)
    except UsersError as problem:
        if isinstance(problem.__cause__, FileNotFoundError):
            raise _NoPasswordError(str(problem), user) from None
        raise


def _parse_privileges(where: str, user: str, given: object) -> Privileges:
    if given is None:
        raise UsersError(f"{where} ({user}): has no items. List the privileges, or write [] for none or [ALL] for all")
    names = ", ".join(Privilege)
    if not isinstance(given, list) or any(not isinstance(name, str) for name in given):
        raise UsersError(f"{where} ({user}): expected a list of {names} or ALL, found {_describe_type(given)}")
    try:
        return privileges_of(given)
    except ValueError as unknown:
        raise UsersError(f"{where} ({user}): unknown privilege {str(unknown)!r}: expected {names} or ALL") from None


def _parse_tables(where: str, user: str, given: object) -> TableFilter:
    try:
        tables = TableFilter.parse(given)
    except ValueError as problem:
        raise UsersError(f"{where} ({user}): {problem}") from None
    str(tables).encode()  # refuses a lone surrogate, which the status could not show
    return tables


def _parse_boolean(where: str, user: str, given: object) -> bool:
    if not isinstance(given, bool):
        raise UsersError(f"{where} ({user}): expected true or false, found {_describe_type(given)}")
    return given


def _parse_plugins(where: str, user: str, given: object) -> tuple[Plugin, ...]:
    names = [str(plugin) for plugin in Plugin]
    if not isinstance(given, list) or not given or any(name not in names for name in given):
        raise UsersError(f"{where} ({user}): expected a list of {' and '.join(names)}")
    return tuple(dict.fromkeys(Plugin(name) for name in given))


def _with_password(where: str, user: str, password: bytes, plugins: tuple[Plugin, ...] | None) -> User:
    if len(password) > _MAX_PASSWORD_BYTES or b"\0" in password:
        raise UsersError(
            f"{where} ({user}): expected a password of at most {_MAX_PASSWORD_BYTES} bytes, none of them NUL"
        )
    hint = password_hint(password)
    return User(
        user,
        plugins or _ALL_PLUGINS,
        native=native_hash(password) if password else None,
        sha2=sha2_digest(password) if password else None,
        empty=not password,
        hint=hint and f"the password of this user in serve.users_file {hint}",
    )


def _with_auth_string(where: str, user: str, text: str) -> User:
    problem = UsersError(
        f"{where} ({user}): expected * and 40 hexadecimal digits (mysql_native_password) or $A$005$ and 63 "
        "bytes (caching_sha2_password), either literally or as 0x and hexadecimal digits"
    )
    try:
        raw = bytes.fromhex(text[2:]) if text.startswith("0x") else text.encode("utf-8")
        if raw.startswith(b"*"):
            native = bytes.fromhex(raw[1:].decode("ascii"))
            if len(native) != 20:
                raise problem
            account = User(user, (Plugin.NATIVE,), native=native)
        else:
            account = User(user, (Plugin.CACHING_SHA2,), sha2_stored=Sha2Stored.parse(raw))
    except ValueError:
        raise problem from None
    return account


def _decoys(accounts: Collection[Account]) -> list[Account]:
    """Return fake accounts that unknown users are checked against: one for each kind of account, in a fixed order.

    Skip accounts that allow only mysql_native_password, unless there are no others. Recent MySQL clients lack that
    plugin, and would report a mistyped user name as a missing plugin.
    """
    newer = [account for account in accounts if account.plugins != (Plugin.NATIVE,)]
    kinds = {
        (account.plugins, 0 if account.sha2_stored is None else account.sha2_stored.rounds): account
        for account in newer or accounts
    }
    return [kinds[kind].decoy() for kind in sorted(kinds)] or [Account("", _ALL_PLUGINS).decoy()]


class Users:
    """The accounts, reloaded when their files change. Thread-safe."""

    def __init__(self, path: Path, *, log_warnings: bool = False, tables: TableFilter | None = None) -> None:
        """Read the file. With `log_warnings`, log each problem of the table filters once. `tables` replaces the filter
        of every user. Raises `UsersError`.
        """
        self._path = path
        self._tables = tables
        self._log_warnings = log_warnings
        self._files = [path]
        self._accounts: dict[str, User] = {}
        self._mistakes: Mapping[str, str] = {}  # see `filter_mistakes`
        self._unchanged: set[str] = set()  # the users that stay while the files are invalid
        self._loaded = ReloadingFile(
            self._files,
            self._load,
            UsersError,
            "the users file",
            logger,
            describe=lambda loaded: f"read {len(loaded[0])} users",
            interval=_CHECK_SECONDS,
        )

    def find(self, user: str) -> User | None:
        accounts, _ = self._loaded.get()
        if user in self._mistakes or (self._loaded.problem() and user not in self._unchanged):
            return None
        return accounts.get(user)

    def table_filters(self) -> dict[str, TableFilter]:
        """Return the table filter of each user that has one."""
        accounts, _ = self._loaded.get()
        return {name: user.tables for name, user in accounts.items() if user.tables is not None}

    def problem(self) -> str:
        """Return why the current files, or one of their users, could not be loaded; or else ""."""
        return self._loaded.problem() or next(iter(self._mistakes.values()), "")

    def decoy(self, user: str, key: bytes) -> Account:
        """Return a fake account for an unknown user, so that a failed login does not reveal which users exist.

        Its kind is pseudorandom, but fixed for a name and `key`.
        """
        digest = int.from_bytes(hmac.digest(key, user.encode("utf-8", "backslashreplace"), "sha256"))
        _, decoys = self._loaded.get()
        return decoys[digest % len(decoys)]

    def _load(self) -> tuple[dict[str, User], list[Account]]:
        """Return the accounts and their decoys, and note the files to watch. Raises `UsersError`."""
        try:
            accounts, files = load_users(self._path)
            # Some editors save a file by first moving it away. That must not lift the filters for a moment.
            file = self._path / _LIST
            if file in self._files and file not in files and any(user.tables for user in self._accounts.values()):
                raise UsersError(f"{file}: is missing. Restore it, or write [] into it to give every user all tables")
        except UsersError:
            self._unchanged = _unchanged_users(self._path, self._accounts) if self._accounts else set()
            raise
        self._files[:] = [*files, *(companion for file in files[1:] for companion in companions(file))]
        known = {*self._mistakes.values(), *filter_warnings(self._accounts)}
        self._mistakes = filter_mistakes(accounts)
        if self._log_warnings:
            for warning in (*self._mistakes.values(), *filter_warnings(accounts)):
                if warning not in known:
                    logger.warning("%s: %s", self._path, warning)
        for user, account in accounts.items():
            old = self._accounts.get(user)
            if old is not None and account.sha2_stored is not None and old.sha2_stored == account.sha2_stored:
                account.sha2 = old.sha2  # keep the hash that full authentication has cached
        self._accounts = accounts
        if self._tables is not None:
            accounts = {name: replace(account, tables=self._tables) for name, account in accounts.items()}
        return accounts, _decoys(accounts.values())


class UsersFileCheck:
    """The core process's check that the serve processes can load the users file. Thread-safe.

    Like them, it checks the files at most once a second, and reads valid ones again only after a change.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._users: Users | None = None

    def problem(self) -> str:
        """Return one line that says what is wrong with the users file, or "" if nothing is."""
        try:
            self._users = self._users or Users(self._path)
        except UsersError as problem:
            return str(problem)
        return self._users.problem()

    def await_current(self) -> str:
        """Wait until no process can use users that are older than the files are now, and return the `problem`."""
        time.sleep(_CHECK_SECONDS)
        return self.problem()

    def filtered_users(self) -> list[str]:
        """Return the names of the users in `table_filters`."""
        return list(self.table_filters())

    def table_filters(self) -> dict[str, TableFilter]:
        """Return the table filter of each user that has one, as of the last valid files."""
        self.problem()
        return {} if self._users is None else self._users.table_filters()
