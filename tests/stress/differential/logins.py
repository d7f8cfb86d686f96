"""Log in to a source and to a node with the same random forms, and compare how the logins end.

Both have the same accounts: for each plugin one with a password, one without, and one with query pass-through. A login
must end with the same error, or with the same user and database. The node may ask for an auth switch only where the
source does. Permitted differences:

1. Only the node has an account that allows both plugins. It must end like the source's account for the client's plugin.
2. An unknown user is made to look like some account, and each side picks its own. It must end as one of the node's
   accounts does with a wrong password.
3. Without pass-through, a node does not know the source's databases, and accepts any name.
4. The node checks the password of some incomplete packets that a server refuses as malformed (`_is_incomplete`).
5. MariaDB answers COM_CHANGE_USER with an auth switch even if the client does not support plugins. The node checks the
   first response, as MySQL does. Such a client is therefore drawn only with a response for mysql_native_password.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from random import Random

import yaml
from support.clients.raw_login import Ending, Field, Form, Length, LoginClient
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.serve.login_throttle import FREE_FAILURES
from kingbus_node.wire.auth import Plugin
from kingbus_node.wire.errors import ErrorCode
from stress.differential.findings import Findings

_PASSWORD, _WRONG = "the right one", "another"
_BOTH, _UNKNOWN = "both", "nobody"
_DATABASE, _NO_SUCH_DATABASE = b"shop", b"missing"
_USER_OF = {Plugin.NATIVE: "native", Plugin.CACHING_SHA2: "sha2"}
_NATIVE_NAME = b"mysql_native_password\0"
_NAMES = (
    Field.NO_FLAG,
    Field.FLAG_ONLY,
    b"\0",
    _NATIVE_NAME,
    _NATIVE_NAME.upper(),
    b"caching_sha2_password\0",
    b"sha256_password\0",
    b"no_such_plugin\0",
)
_ODD_RESPONSES = (b"", b"\0", b"short", b"x" * 20, b"x" * 32, bytes(20), bytes(32), b"x" * 250)
_ATTRIBUTES = (b"\x0c_client_name\x03raw", b"\x01a\x01b\x01c\x7fcut short")
_MALFORMED = (ErrorCode.HANDSHAKE, ErrorCode.UNKNOWN_COM, ErrorCode.NOT_SUPPORTED_AUTH_MODE)


@dataclass(frozen=True, slots=True)
class Attempt:
    """A form, sent as the handshake response or, after an ordinary login, as COM_CHANGE_USER."""

    form: Form
    changes_user: bool

    def by(self, user: str, password: str) -> Attempt:
        return replace(self, form=replace(self.form, user=user, password=password))


@dataclass(frozen=True, slots=True)
class Result:
    """How an attempt ended and, if it succeeded, the session's user and database."""

    ending: Ending
    identity: bytes = b""


class Logins:
    """A source and a node with the same accounts."""

    def __init__(self, pool: Pool, release: str) -> None:
        self._source = pool.server(release, {"mysql-native-password": "ON"} if release == "mysql-8.4" else None)
        self._is_mariadb = self._source.flavor is Flavor.MARIADB
        self._source.sql(f"CREATE DATABASE {_DATABASE.decode()}")
        available = {name for (name,) in self._source.sql("SELECT plugin_name FROM information_schema.plugins")}
        self._plugins = [plugin for plugin in Plugin if plugin in available]
        assert Plugin.NATIVE in self._plugins, f"{release} lacks {Plugin.NATIVE}"
        users = [user for plugin in self._plugins for user in _create_accounts(self._source, plugin)]
        users.append({"user": _BOTH, "password": _PASSWORD})
        self._passwords = {str(user["user"]): str(user["password"]) for user in users}
        file = pool.directory / "login-users.yaml"
        file.write_text(yaml.safe_dump(users))
        # With one serve process, each success resets the count of failures, so no answer is delayed.
        self._node = pool.node(self._source, {"serve": {"users_file": str(file), "workers": 1}})
        self._has_tls = self._source.value("SELECT @@ssl_cert") not in (None, "")

    def draw(self, rng: Random) -> Attempt:
        """Return a random attempt."""
        user = rng.choice([*self._passwords, _BOTH, _UNKNOWN])
        password = rng.choice([self._passwords.get(user, _PASSWORD)] * 4 + [_WRONG, ""])
        name = rng.choice(_NAMES)
        changes_user = rng.random() < 0.3
        attributes = rng.choice([Field.NO_FLAG, Field.NO_FLAG, *_ATTRIBUTES])
        database = rng.choice([Field.NO_FLAG, Field.NO_FLAG, b"", _DATABASE, _NO_SUCH_DATABASE])
        if isinstance(name, Field) and changes_user:  # a server would read the attributes as the name
            attributes = Field.NO_FLAG
        response = rng.choice(list(Plugin) if rng.random() < 0.7 else _ODD_RESPONSES)
        if attributes is Field.NO_FLAG and not changes_user and rng.random() < 0.2:  # the packet ends early
            if isinstance(name, Field):
                database = Field.FLAG_ONLY
            elif password and response and name != b"\0":  # after an empty response, MySQL reads beyond the packet
                name = name.rstrip(b"\0")
            else:
                attributes = Field.FLAG_ONLY
        length = rng.choice([Length.BYTE, Length.BYTE, Length.ENCODED, Length.ENCODED, Length.BYTE_WITHOUT_FLAG])
        if length is Length.ENCODED and not changes_user and rng.random() < 0.1:
            response = b"x" * 300
        if self._is_mariadb and changes_user and name is Field.NO_FLAG:
            response = Plugin.NATIVE
        if length is Length.BYTE_WITHOUT_FLAG and self._is_mariadb:  # there it means a password from before 4.1
            length = Length.BYTE
        tls = self._has_tls and rng.random() < 0.3
        return Attempt(Form(user, password, response, name, length, database, attributes, tls), changes_user)

    def compare(self, attempt: Attempt) -> str:
        """Return how the node differs from the source, or '' if it does not."""
        form = attempt.form
        ours = self._try(self._node.port, attempt)
        if form.user == _UNKNOWN:
            return self._compare_unknown_user(attempt, ours)
        if not ours.ending.code and form.password != self._passwords[form.user] and self._passwords[form.user]:
            return "a wrong password is accepted"
        twin, own_plugin = form.user, None
        if form.user == _BOTH:
            own_plugin = self._plugin_of(form)
            twin = _USER_OF[own_plugin if own_plugin in self._plugins else self._plugins[0]]
        if form.database == _NO_SUCH_DATABASE and not form.user.endswith("_through"):
            attempt = replace(attempt, form=replace(form, database=_DATABASE))
            ours = Result(ours.ending, ours.identity and self._try(self._node.port, attempt).identity)
        theirs = self._try(self._source.port, attempt.by(twin, form.password))
        if _is_incomplete(form) and theirs.ending.code in _MALFORMED:
            return ""
        switches = (theirs.ending.switched_to, own_plugin) if theirs.ending.switched_to else ()
        is_alike = (
            ours.ending.code == theirs.ending.code
            and ours.ending.switched_to in (None, *switches)
            and ours.identity[1:].replace(form.user.encode(), twin.encode()) == theirs.identity[1:]
        )
        return "" if is_alike else f"source: {theirs}\n  node:   {ours}"

    def _compare_unknown_user(self, attempt: Attempt, ours: Result) -> str:
        known = [attempt.by(user, _WRONG) for user in (*(_USER_OF[plugin] for plugin in self._plugins), _BOTH)]
        if not attempt.form.password:  # no account with a password accepts that either
            known = [one.by(one.form.user, "") for one in known]
        endings = [self._try(self._node.port, one).ending for one in known]
        return "" if ours.ending.code and ours.ending in endings else f"unknown user: {ours}\n  accounts: {endings}"

    def _plugin_of(self, form: Form) -> Plugin | None:
        """Return the plugin that the client seems to have used, by its name and the length of its response."""
        if form.plugin is Field.NO_FLAG:
            return Plugin.NATIVE
        name = b"" if form.plugin is Field.FLAG_ONLY else form.plugin.lower()
        name = name.rstrip(b"\0") if name.endswith(b"\0") or self._is_mariadb else b""
        named = next((plugin for plugin in Plugin if plugin.encode() == name), None)
        if name and named is not Plugin.CACHING_SHA2:
            return named
        if isinstance(form.response, bytes):
            return {20: Plugin.NATIVE, 32: Plugin.CACHING_SHA2}.get(len(form.response), named)
        return form.response if form.password else named

    def _try(self, port: int, attempt: Attempt) -> Result:
        form = attempt.form
        with closing(LoginClient(port)) as client:
            if attempt.changes_user:
                assert client.log_in(_ordinary(form)).code == 0, form
            ending = client.change_user(form) if attempt.changes_user else client.log_in(form)
            if not ending.code:
                return Result(ending, client.identity())
        with closing(LoginClient(port)) as client:
            assert client.log_in(Form("native", _PASSWORD, Plugin.NATIVE, _NATIVE_NAME)).code == 0
        return Result(ending)


def _create_accounts(source: Server, plugin: Plugin) -> Iterator[dict[str, object]]:
    """Create a plugin's accounts at the source, and yield them as items of the node's users file."""
    for suffix, password in (("", _PASSWORD), ("_empty", ""), ("_through", _PASSWORD)):
        user = _USER_OF[plugin] + suffix
        method = "" if source.flavor is Flavor.MARIADB else f"WITH {plugin}"
        source.sql(f"CREATE USER {user} IDENTIFIED {method} BY '{password}'", f"GRANT SELECT ON *.* TO {user}")
        item: dict[str, object] = {"user": user, "password": password, "plugins": [str(plugin)]}
        yield item | ({"query_as": {"user": user, "password": password}} if suffix == "_through" else {})


def _ordinary(form: Form) -> Form:
    """Return a valid login with the same flags."""
    name = form.plugin if form.plugin is Field.NO_FLAG else _NATIVE_NAME
    database = form.database if form.database is Field.NO_FLAG else b""
    return replace(form, user="native", password=_PASSWORD, response=Plugin.NATIVE, plugin=name, database=database)


def _is_incomplete(form: Form) -> bool:
    """Return whether the packet lacks a database or attributes that its flags announce, or a name before attributes."""
    lacks_name = isinstance(form.plugin, Field) and isinstance(form.attributes, bytes)
    return lacks_name or Field.FLAG_ONLY in (form.database, form.attributes)


def check(pool: Pool, release: str, seed: int, log: Report, *, attempts: int = 1500) -> Findings:
    """Compare so many random attempts."""
    logins, rng = Logins(pool, release), Random(seed)
    log("logins in random forms")
    drawn = [logins.draw(rng) for _ in range(attempts)]
    with ThreadPoolExecutor(FREE_FAILURES) as threads:  # MariaDB sleeps for a second before it refuses COM_CHANGE_USER
        results = zip(drawn, threads.map(logins.compare, drawn), strict=True)
        return Findings(attempts, [f"{attempt}\n  {difference}" for attempt, difference in results if difference])
