"""The users in a cluster's directory, and their password files. Changes go into `ClusterFiles`, and wait there."""

import itertools
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from kingbus_node.binlog.filtering.tables import ALL_TABLES, TableFilter
from kingbus_node.config.loader import leaves
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, USERS, ClusterFiles
from kingbus_node.serve.sql.privileges import READER, Privilege, Privileges
from kingbus_node.serve.users import User, UsersError, load_users, plaintext_password
from kingbus_node.util.files import is_dir
from kingbus_node.util.problems import Message
from kingbus_node.util.rotating import companions
from kingbus_node.util.suggestions import mention
from kingbus_node.util.text_files import decode_password, decode_text
from kingbus_node.util.yaml_text import parse_yaml

Entry = dict[str, Any]
"""An item of the list of users, with the keys that `serve.users` describes."""

_MADE: Final = ".query.password"
"""The end of the file with the password of an account that ``users add`` has made. No other account is changed."""


@dataclass(frozen=True, slots=True)
class UserOptions:
    """The keys of a user that ``users add`` sets. `query_as` is the name of the account on the source."""

    privileges: Privileges = READER
    require_tls: bool = False
    uncompress_events: bool = False
    tables: TableFilter | None = None
    query_as: str | None = None
    keep_table_ids: bool = False

    @classmethod
    def of(cls, user: User) -> UserOptions:
        tables = None
        if user.tables is not None:  # without the keys for which the command has no option
            tables = TableFilter(
                tuple(user.tables.include),
                tuple(user.tables.exclude),
                views_and_triggers=user.tables.views_and_triggers,
            )
        account = user.query_as.user if user.query_as else None
        return cls(user.privileges, user.require_tls, user.uncompress_events, tables, account, user.keep_table_ids)

    @property
    def can_replicate_all(self) -> bool:
        """Whether a replica with this user gets the binlog as it is, as a candidate must."""
        return Privilege.REPLICATION_SLAVE in self.privileges and self.tables is None and not self.uncompress_events

    def differences(self, other: UserOptions) -> list[str]:
        """Return the keys whose values differ. The order of patterns does not count."""
        keys = [key for key in self.__slots__ if key != "tables" and getattr(self, key) != getattr(other, key)]
        # Two filters with the same patterns still differ if only one passes views and triggers.
        switches = {tables.views_and_triggers for tables in (self.tables, other.tables) if tables}
        if not same_tables(self.tables, other.tables) or len(switches) > 1:
            keys.append("tables")
        return keys


@dataclass(frozen=True, slots=True)
class NamedOptions:
    """The options on the command line of ``users add``. None, or no patterns, means that one is not named.

    :ivar widens: the filter may allow more than before. With `include`, only the named patterns are then excluded
    :ivar has_no_filter: the user is to get the whole binlog
    """

    privileges: Privileges | None = None
    require_tls: bool | None = None
    uncompress_events: bool | None = None
    query_as: str | None = None
    keep_table_ids: bool | None = None
    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    views_and_triggers: bool | None = None
    widens: bool = False
    has_no_filter: bool = False

    def for_new_user(self, *, source_requires_tls: bool) -> UserOptions:
        """Rows that arrive encrypted leave encrypted. A user that queries is a tool, which needs no accounts."""
        return self.applied_to(
            UserOptions(require_tls=source_requires_tls, tables=ALL_TABLES if self.query_as else None)
        )

    def applied_to(self, current: UserOptions) -> UserOptions:
        keys = [key for key in UserOptions.__slots__ if key != "tables"]
        named = {key: value for key in keys if (value := getattr(self, key)) is not None}
        return replace(current, **named, tables=self._filter(current.tables))

    def _filter(self, current: TableFilter | None) -> TableFilter | None:
        if self.has_no_filter:
            return None
        if not (self.include or self.exclude or self.views_and_triggers is not None):
            return current
        current = current or ALL_TABLES
        passes_views = self.views_and_triggers
        return TableFilter(
            self.include or current.include,
            self.exclude if self.exclude or (self.widens and self.include) else current.exclude,
            views_and_triggers=current.views_and_triggers if passes_views is None else passes_views,
        )


def same_tables(first: TableFilter | None, second: TableFilter | None) -> bool:
    """Return whether two filters have the same patterns, in any order. None, which is no filter, equals only None."""
    if first is None or second is None:
        return first is second
    return (set(first.include), set(first.exclude)) == (set(second.include), set(second.exclude))


def privilege_names(privileges: Privileges) -> list[str]:
    return ["ALL"] if privileges == set(Privilege) else [str(one) for one in Privilege if one in privileges]


class ClusterUsers:
    """Reads the cluster's users, and edits their list and their password files in `files`.

    Methods raise OperationError, ConfigError and OSError.

    :ivar users: the users by name, as they are on disk
    :ivar is_directory: ``serve.users_file`` is a directory. Each plain file there is a user with that password, and the
        list only adds options
    :ivar list_file: the YAML list of users
    """

    def __init__(self, files: ClusterFiles) -> None:
        if not files.exists:
            advice = Message(
                "Give --to the directory that ", mention("source prepare"), " or ", mention("setup"), " has written"
            )
            raise OperationError(f"{files.directory} has no {CONFIGURATION}", Reason.CONFIGURATION, advice=advice)
        self.files = files
        self._root = files.config.serve.users_file
        stored = files.shown(self._root)
        self.is_directory = is_dir(stored)
        self.list_file = self._root / USERS if self.is_directory else self._root
        try:
            self.users, _ = load_users(stored)
        except UsersError as error:
            raise OperationError(Message(error), Reason.FILE) from error
        listed = parse_yaml(decode_text(files.read(self.list_file) or b"")).value
        # `listed` is no list if the file is empty or missing, as it may be in a directory of users.
        self._entries: dict[str, Entry] = {one["user"]: one for one in listed} if isinstance(listed, list) else {}

    @property
    def shown(self) -> str:
        """The list of users, for a message."""
        return self.files.describe(self.list_file)

    def password(self, name: str) -> bytes | None:
        """Return a user's password, or None if there is only a hash."""
        password = plaintext_password(self.files.shown(self._root), name)
        return None if password is None else password.encode()

    def password_file(self, name: str) -> Path | None:
        """Return the file with an existing user's password, or None if the list has the password or its hash.

        A user without an item exists only in a directory of users, as a file with its name.
        """
        return self._file_of(self._entries[name]) if name in self._entries else self._root / name

    def store_password(self, name: str, password: bytes) -> Path:
        """Put a password into a file that has no other use and no other content, and return that."""
        taken = self._needed_files()
        stems = itertools.chain([name], (f"{name}.{number}" for number in itertools.count(2)))
        files = (self._beside(f"{stem}.password") for stem in stems)
        unused = (file for file in files if self.files.shown(file) not in taken and not file.name.endswith(_MADE))
        # A file that already has this password is reused, as after an interrupted run.
        file = next(file for file in unused if self._read_password(file) in (None, password))
        self.files.set(file, password)
        return file

    def made_file(self, account: str) -> Path:
        """Return the file that has an account's password if ``users add`` has made that account."""
        return self._beside(f"{account}{_MADE}")

    def made_password(self, account: str) -> bytes | None:
        """Return the password that ``users add`` has recorded for an account, or None if it has not made that."""
        return self._read_password(self.made_file(account))

    def _read_password(self, file: Path) -> bytes | None:
        content = self.files.read(file)
        return None if content is None else decode_password(content)

    def sharing(self, account: str, but: str = "") -> list[User]:
        """Return the users whose queries run under an account, except for the user that `but` names."""
        return [one for one in self.users.values() if one.user != but and one.query_as and one.query_as.user == account]

    def query_credentials(self, name: str) -> Entry:
        """Return the value of a user's `query_as`."""
        return dict(self._entries[name]["query_as"])

    def credentials(self, user: str, file: Path) -> Entry:
        """Return the keys that name a user or an account, and the file with its password."""
        return {"user": user, "password_file": str(file.relative_to(self.list_file.parent))}

    def put(self, credentials: Entry, options: UserOptions, query_as: Entry | None) -> None:
        """Add a user, or change those of its keys that differ. An existing item keeps its own `credentials`."""
        name = credentials["user"]
        # A user that has no item in the list yet gets all its keys.
        keys = options.differences(UserOptions.of(self.users[name])) if name in self._entries else options.__slots__

        def edit(entries: list[Entry]) -> None:
            # One host's copy of the list may lack a user that the others have.
            index = next((place for place, one in enumerate(entries) if one["user"] == name), None)
            entry = credentials if index is None else entries[index]
            values = {  # None removes a key
                "privileges": privilege_names(options.privileges),
                "require_tls": options.require_tls or None,
                "uncompress_events": options.uncompress_events or None,
                "keep_table_ids": options.keep_table_ids or None,
                "tables": options.tables and _tables_value(options.tables, entry.get("tables", {})),
                "query_as": query_as,
            }
            if index is None:
                entries.append(_without_none(entry | values))
            else:
                entries[index] = _without_none(entry | {key: value for key, value in values.items() if key in keys})

        self.files.change_yaml(self.list_file, edit)

    def delete_passwords(self, name: str, earlier: Iterable[Path]) -> list[Path]:
        """Delete a user's password files, if they are in the directory and nothing else names them.

        Return its files. A run that continues an interrupted one passes those as `earlier`, because the list may no
        longer name them.
        """
        entry = self._entries.pop(name, {})
        own = {self._file_of(entry), self._file_of(entry.get("query_as", {})), *earlier}
        # A name with a slash, or that of the list itself, must not select a file to delete.
        may_name_file = Path(name).name == name and name != USERS
        if self.is_directory and may_name_file:  # this file alone makes a user, without any options
            own.add(self._root / name)
        files = sorted(filter(None, own))
        for file in files:
            self.delete_if_unused(file)
        return files

    def unlist(self, name: str) -> None:
        def edit(entries: list[Entry]) -> None:
            entries[:] = [one for one in entries if one["user"] != name]

        self.files.change_yaml(self.list_file, edit)

    def delete_if_unused(self, file: Path) -> None:
        """Delete a password file and the files of its rotation, if it is the cluster's own, and nothing names it."""
        if self.files.owns(file) and self.files.shown(file) not in self._needed_files():
            for path in (file, *companions(file)):
                self.files.delete(path)

    def _beside(self, name: str) -> Path:
        """Return the path of a password file beside the list of users."""
        return self.list_file.parent / (f".{name}" if self.is_directory else name)  # any other file there is a user

    def _file_of(self, part: Entry) -> Path | None:
        """Return the password file of a user's item or of its `query_as`, or None if that names no file."""
        return self.list_file.parent / part["password_file"] if part.get("password_file") else None

    def _needed_files(self) -> set[Path]:
        """Return the files that the configuration or a user names, as `ClusterFiles.shown` has them."""
        parts = (part for entry in self._entries.values() for part in (entry, entry.get("query_as", {})))
        paths = (*map(self._file_of, parts), *(value for _, value in leaves(self.files.config)))
        return {self.files.shown(path) for path in paths if isinstance(path, Path)}


def _without_none(entry: Entry) -> Entry:
    return {key: value for key, value in entry.items() if value is not None}


def _tables_value(tables: TableFilter, old: Entry) -> Entry:
    """Return the value of `tables`, with the keys of the `old` one for which the command has no option."""
    value: Entry = {"include": list(tables.include)}
    if tables.exclude:
        value["exclude"] = list(tables.exclude)
    if not tables.views_and_triggers:
        value["views_and_triggers"] = False
    return value | {key: old[key] for key in ("trust_statements", "skip_gtids") if key in old}
