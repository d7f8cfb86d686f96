"""Polls and administers the managed servers: the source and the candidates for promotion.

A server has one of three access modes (`Door`): fenced, read-only or writable. MySQL is fenced with ``offline_mode``.
MariaDB has no equivalent, but a failing statement in ``init_connect`` disconnects every client that lacks CONNECTION
ADMIN before it can read anything.

A leader may be paused after deciding on a change, and another node may be elected meanwhile. So changes are sent in one
batch with a guard statement, which fails once a deadline has passed on the server's own clock.
"""

from __future__ import annotations

import contextlib
import re
import time
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from types import MappingProxyType
from typing import ClassVar, Final, Protocol

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet, parse_uuid
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.config import SourceSettings
from kingbus_node.failover import blockers
from kingbus_node.source.checks import flavor_of, version_number
from kingbus_node.source.connection import Opened, QueryError, SourceConnection, read_user
from kingbus_node.source.errors import Disconnected, LateError, Refused
from kingbus_node.source.gtid_owned import parse_gtid_owned
from kingbus_node.source.reader import STRIDE
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

ANSWER: Final = 3.0
"""Timeout in seconds for a server's response. All queries in this module are cheap."""
COMMITS: Final = 2
"""Seconds that setting read_only waits for commits in progress."""
LASTING: Final = 7 * 86_400_000
"""Shortest safe semi-sync timeout, in milliseconds. After the timeout, a partitioned source commits unacknowledged."""
CLOSED: Final = "SIGNAL SQLSTATE '08004' SET MESSAGE_TEXT = 'closed: Kingbus opens this server when it is the source'"
"""The ``init_connect`` value that fences a MariaDB server."""
BEGINS_CLOSED: Final[Mapping[Flavor, str]] = {
    Flavor.MYSQL: "SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON",
    Flavor.MARIADB: f'put read_only = 1 and init_connect = "{CLOSED}" into its my.cnf, and restart it',
}
"""How to make a server start fenced."""
LOCKED: Final = 1205
"""ER_LOCK_WAIT_TIMEOUT"""
_GONE: Final = "1094, 1095"
"""ER_NO_SUCH_THREAD, ER_KILL_DENIED_ERROR: the session has already ended, or has more privileges than ours."""
_MOMENT: Final = 0.2
_SYNTAX: Final = 1064
"""ER_PARSE_ERROR"""
_NO_EVENTS: Final = 1408
"""ER_STARTUP: MariaDB cannot set event_scheduler, because its event table is corrupt."""
_WRONG_VALUE: Final = 1231
"""ER_WRONG_VALUE_FOR_VAR"""
_LATE: Final = "the change was not made in time, and another node may be the leader by now"

_GRANT: Final = re.compile(r"GRANT (.*?) ON \*\.\* TO ")
_FILTERS: Final = (
    *("Do_DB", "Ignore_DB", "Do_Table", "Ignore_Table", "Wild_Do_Table", "Wild_Ignore_Table", "Rewrite_DB"),
    *("Ignore_Server_Ids", "Do_Domain_Ids", "Ignore_Domain_Ids"),
)
_BINLOG_FILTERS: Final = ("Binlog_Do_DB", "Binlog_Ignore_DB")
FILTERED: Final = "filters writes out of its binlog"
"""Prefix of the only entry in `Look.lapses` that fencing the server does not resolve."""
_SEMI_SYNC: Final = "rpl_semi_sync_source_"
_FLUSH: Final = "innodb_flush_log_at_trx_commit"
_DEFINER_PRIVILEGES: Final = ("SET_USER_ID", "SET_ANY_DEFINER")
"""The privilege to alter another account's event: before MySQL 8.2, and since."""
_OLDEST_MYSQL: Final = (8, 0, 26)
_OLDEST_MARIADB: Final = (10, 5, 9)
"""The first version with the SLAVE MONITOR privilege."""
_NOT_PEOPLE: Final = frozenset({"system user", "event_scheduler"})
_DUMP: Final = "Binlog Dump"
_ACKNOWLEDGEMENT: Final = "semi-sync ACK"
"""Part of the processlist state of a session that waits for a semi-sync acknowledgement."""
_ROUNDS: Final = 20
_PROBE: Final = "kingbus_probe"
_AWAY: Final = (2002, 2003, 2005, 2013)
"""CR_CONNECTION_ERROR and related errors: the server is unreachable."""
_GLANCE: Final = 0.05
_STATES: Final = (
    "Threads_connected",
    "Uptime",
    *(f"Rpl_semi_sync_{word}_{name}" for word in ("source", "master") for name in ("status", "wait_sessions", "no_tx")),
)


def _text(value: str) -> str:
    return "'" + value.replace("\\", "\\\\").replace("'", "''") + "'"


class Door(StrEnum):
    """A server's access mode: fenced (only administrators can log in), read-only, or writable (the source)."""

    CLOSED = "closed"
    READABLE = "readable"
    OPEN = "open"


@dataclass(frozen=True, slots=True)
class Upstream:
    """A replica's replication source, and the state of its replication."""

    host: str
    port: int
    user: str
    uuid: str = ""  # the source's server_uuid (MySQL), once the replica has connected
    server_id: int = 0  # the source's server_id (MariaDB), once the replica has connected
    tls: bool = False
    runs: bool = True  # neither replication thread is stopped
    trouble: str = ""  # why replication is stopped, delayed or filtered; empty if it is healthy


@dataclass(frozen=True, slots=True)
class Look:
    """The result of one poll of a server."""

    flavor: Flavor
    version: str
    server_id: str
    identity: str
    door: Door
    executed: ExecutedSet  # the transactions in its binlog
    touched: bool = False  # the access mode has changed since the server started
    begins_closed: bool | None = True  # fenced after a restart; None if a change of mode has hidden the startup setting
    events: bool = True  # the event scheduler is on
    committing: GtidSet = field(default_factory=GtidSet)  # MySQL's gtid_owned: about to be committed or applied
    applied: MariadbState = field(default_factory=MariadbState)  # MariaDB's gtid_slave_pos
    demands: bool = True  # every commit waits for a semi-sync acknowledgement, without a timeout
    semi_sync: bool = False  # source-side semi-sync is enabled
    lapses: tuple[str, ...] = ()  # why clients may see commits that the cluster lacks; includes `readers`
    readers: tuple[str, ...] = ()  # a message about other readers of its binlog, if there are any
    unfit: tuple[str, ...] = ()  # why it cannot be the source
    upstream: Upstream | None = None
    waits: bool = False  # commits are waiting for an acknowledgement
    crowded: bool = False  # they also use up max_connections, so the cluster cannot connect to acknowledge them
    unacknowledged: int = 0  # the number of commits that returned to clients without an acknowledgement
    resting: tuple[str, ...] | None = ()  # the scheduled events that are not enabled; None if they cannot be listed
    read_only: bool = False
    backup: str = ""
    """Why a running backup keeps this replica from stopping replication; empty if none does."""
    old_plugin: bool = False
    """True for MySQL's plugin rpl_semi_sync_master, whose variables have the old names."""
    unproven_boot: int | None = None
    """Start time (Unix seconds) of a MySQL server that shows no sign of reading option files. With ``--no-defaults`` it
    would ignore ``SET PERSIST``, and that cannot be distinguished from an empty my.cnf.
    """

    def lacking(self, ours: ExecutedSet) -> str:
        """Return the GTIDs in `ours` that the server has not applied, as text."""
        if isinstance(ours, GtidSet) and isinstance(self.executed, GtidSet):
            return str(ours - self.executed)
        assert isinstance(ours, MariadbState)
        assert isinstance(self.executed, MariadbState)
        newest = ours.position().values()
        # Idle domains can be deleted from a server's state, so ignore unknown ones, unless all are unknown.
        known = [gtid for gtid in newest if self.executed.newest(gtid.domain) or self.applied.newest(gtid.domain)]
        return ",".join(str(gtid) for gtid in known or newest if not self._has(gtid))

    def lost(self, ours: ExecutedSet) -> str:
        """Return the GTIDs in `ours` that a source has lost, as text. A commit that waits for its own acknowledgement,
        or for another in its commit group, is not applied yet but does not count as lost.
        """
        return self.lacking(ours - self.committing if isinstance(ours, GtidSet) else ours)

    def _has(self, gtid: MariadbGtid) -> bool:
        applied = self.applied.newest(gtid.domain)
        return self._wrote(gtid) or (applied is not None and applied.sequence >= gtid.sequence)

    def forgotten(self, ours: ExecutedSet) -> str:
        """Return the GTIDs in `ours` that this server wrote and then lost, as text. Replication would skip them."""
        if isinstance(ours, GtidSet) and isinstance(self.executed, GtidSet):
            return str((ours - self.executed - self.committing).only(parse_uuid(self.identity.removeprefix("uuid:"))))
        assert isinstance(ours, MariadbState)
        number = int(self.server_id)
        return ",".join(str(gtid) for gtid in ours if gtid.server == number and not self._wrote(gtid))

    def _wrote(self, gtid: MariadbGtid) -> bool:
        assert isinstance(self.executed, MariadbState)
        return (self.executed.last_sequence(gtid.domain, gtid.server) or 0) >= gtid.sequence

    def own(self, ours: ExecutedSet, untold: GtidSet) -> str:
        """Return the errant transactions (those not in `ours`), as text. For `untold`, see `resume.never_logged`."""
        if isinstance(ours, GtidSet) and isinstance(self.executed, GtidSet):
            return str((self.executed | self.committing) - ours - untold)
        assert isinstance(ours, MariadbState)
        assert isinstance(self.executed, MariadbState)
        found = []
        for gtid in self.executed:
            last = ours.last_sequence(gtid.domain, gtid.server)
            if last is None or last < gtid.sequence:
                first = gtid if last is None else gtid._replace(sequence=last + 1)
                found.append(str(gtid) if first == gtid else f"{first} to {gtid}")
        return ",".join(found)


@dataclass(frozen=True, slots=True)
class _Event:
    """A scheduled event. `name` and `definer` are quoted for SQL."""

    name: str
    definer: str
    character_set: str
    collation: str


@dataclass(frozen=True, slots=True)
class _Session:
    number: int
    user: str
    command: str
    state: str


class Statements(Protocol):
    """A target for SQL statements: a `SourceConnection`, or a `Script` for a dry run."""

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]: ...

    def run(self, statements: Sequence[str]) -> None: ...


@dataclass(frozen=True, slots=True)
class Who:
    """The identities under which this cluster appears on a server."""

    number: int = 0  # the id of the admin connection
    accounts: frozenset[str] = frozenset()  # the replication and admin users
    uuid: str = ""  # the UUID and server_id with which the cluster registers as a replica
    server_id: int = 0


class Script:
    """A recorder of the statements that would be sent to a server."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        """Return no rows."""
        del sql
        return ()

    def run(self, statements: Sequence[str]) -> None:
        """Record the statements."""
        self.lines += statements


class ManagedServer(ABC):
    """An admin connection to a managed server. Not thread-safe. Call `close` once.

    Methods raise Disconnected, Refused or QueryError. Those that take `until`, a `time.monotonic` deadline or None for
    no deadline, also raise LateError.
    """

    flavor: ClassVar[Flavor]
    privileges: ClassVar[tuple[str, ...]]
    """The global privileges that the admin account needs on every version."""
    admits: ClassVar[str]
    """The privilege that allows logging in while the server is fenced."""

    def __init__(
        self, statements: Statements, version: str = "", who: Who | None = None, *, old_plugin: bool = False
    ) -> None:
        self.version = version
        self._old_plugin = old_plugin
        self._statements = statements
        self._who = who or Who()

    @staticmethod
    def connect(
        endpoint: Address,
        settings: SourceSettings,
        uuid: str,
        wakeup: Wakeup | None = None,
        opened: Opened | None = None,
    ) -> ManagedServer:
        """Log in with the admin account from `settings`. `uuid` is the cluster's UUID as a replica."""
        administrator = _administrator(settings)
        connection = SourceConnection.open(endpoint, administrator, wakeup or Wakeup(), opened, ANSWER)
        try:
            connection.answer_within(ANSWER)
            connection.allow_several()
            flavor, version = flavor_of(connection.greeting)
            if flavor is Flavor.MYSQL and version_number(version) < _OLDEST_MYSQL:
                raise Refused(
                    f"{endpoint} is MySQL {version}, but failover needs MySQL 8.0.26 or newer: upgrade it, or set "
                    "source.failover.mode to off"
                )
            # Override the defaults: a transaction prevents setting read_only, and some SQL modes change the syntax.
            connection.query(f"SET SESSION autocommit = 1, sql_mode = '', lock_wait_timeout = {COMMITS}")
            number = int(connection.query("SELECT CONNECTION_ID()")[0][0] or 0)
            accounts = frozenset((read_user(settings), read_user(administrator)))
            who = Who(number, accounts, uuid, settings.server_id)
            return SERVERS[flavor](connection, version, who)
        except BaseException:
            connection.close()
            raise

    def close(self) -> None:
        """Close the connection."""
        if isinstance(self._statements, SourceConnection):
            self._statements.close()

    def __enter__(self) -> ManagedServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def do(self, until: float | None, *statements: str) -> None:
        """Run the statements as one batch, or none of them if `until` has passed when the server receives it."""
        text = list(statements)
        if until is not None:
            clock = float(self._ask("SELECT UNIX_TIMESTAMP(NOW(6))"))
            # read after the server's clock, so that the deadline errs on the early side
            left = until - time.monotonic()
            if left <= 0:
                raise LateError(_LATE)
            condition = f"UNIX_TIMESTAMP(NOW(6)) < {clock + left:.6f}"
            text.insert(0, f"SET SESSION sql_mode = IF({condition}, @@SESSION.sql_mode, 'too late')")
        try:
            self._statements.run(text)
        except QueryError as error:
            if error.code == _WRONG_VALUE and "too late" in error.text:
                raise LateError(_LATE) from error
            raise

    def _set(self, until: float | None, values: Mapping[str, str]) -> None:
        self.do(until, "SET " + ", ".join(f"GLOBAL {name} = {value}" for name, value in values.items()))

    def _set_semi_sync(self, until: float | None, values: Mapping[str, str]) -> None:
        """Set semi-sync variables, under the names that the installed plugin has for them."""
        old = self._has_old_plugin()
        self._set(until, {_old_variable(name) if old else name: value for name, value in values.items()})

    def _has_old_plugin(self) -> bool:
        return False

    def _ask(self, sql: str) -> str:
        rows = self._statements.table(sql)
        if not rows:
            raise Disconnected(f"expected a row in the answer to {sql!r}, found none")
        return next(iter(rows[0].values())) or ""

    # Polling

    def look(self) -> Look:
        """Poll the server's configuration and replication state."""
        variables = self._named("VARIABLES")
        status = self._named("STATUS")
        lapses = tuple(self._lapses(variables, status))
        readers = self._other_readers()
        touched, begins_closed = self._beginning(variables)
        unfit = [*self._unfit(variables), *self._missing_privileges()]
        lenient = (
            variables.get("replica_skip_errors", "OFF") != "OFF",
            variables.get("replica_exec_mode") == "IDEMPOTENT",
        )
        if any(lenient):
            unfit.append("ignores replication errors: check slave_skip_errors and replica_exec_mode")
        if variables.get(_FLUSH) in ("0", "2"):  # the binlog would keep the lost transactions, which hides the loss
            unfit.append(f"may lose rows in a crash but keep their GTIDs: SET GLOBAL {_FLUSH} = 1, also in my.cnf")
        upstream, waits = self._upstream(), int(status.get(f"{_SEMI_SYNC}wait_sessions", "0"))
        resting = None
        with contextlib.suppress(QueryError):  # MariaDB's event table may be locked, corrupt or disabled
            resting = tuple(sorted(one.name for one in self._events("STATUS <> 'ENABLED'", self._briefly)))
        # Read the GTIDs last, so that they include every commit made before the semi-sync state was read.
        committing, executed, applied = self._executed()
        return Look(
            flavor=self.flavor,
            version=self.version,
            server_id=variables.get("server_id", ""),
            identity=self._identity(variables),
            door=self._door(variables),
            touched=touched,
            begins_closed=begins_closed,
            events=variables.get("event_scheduler", "ON") == "ON",
            executed=executed,
            committing=committing,
            applied=applied,
            unacknowledged=int(status.get(f"{_SEMI_SYNC}no_tx", "0")),
            waits=waits > 0,
            crowded=waits > 0
            and int(status.get("threads_connected", "0")) >= int(variables.get("max_connections", "0")),
            demands=not lapses,
            semi_sync=variables.get(f"{_SEMI_SYNC}enabled") == "ON",
            lapses=(*lapses, *readers),
            readers=readers,
            unfit=tuple(unfit),
            upstream=upstream,
            resting=resting,
            read_only=_is_read_only(variables),
            backup="" if upstream is None else self._backup(),
            old_plugin=self._has_old_plugin(),
            unproven_boot=self._unproven_boot(status),
        )

    def _backup(self) -> str:
        """Return `Look.backup`."""
        return ""

    def _unproven_boot(self, status: Mapping[str, str]) -> int | None:  # noqa: ARG002
        """Return `Look.unproven_boot`."""
        return None

    def long_writes(self) -> str:
        """Describe the write statements that have run for longer than `refuse_writes` waits, or return ''."""
        return blockers.long_writes(self._statements.table, COMMITS)

    def read_only_blockers(self) -> str:
        """Describe why `refuse_writes` has timed out."""
        return blockers.read_only_blockers(self._statements.table)

    def binlog_filters(self) -> tuple[str, ...]:
        """Describe the server's binlog filters, which change only on a restart. On MariaDB this query hangs while
        commits are stuck.
        """
        try:
            rows = self._statements.table("SHOW MASTER STATUS")
        except QueryError as error:
            if error.code != _SYNTAX:
                raise
            rows = self._statements.table("SHOW BINARY LOG STATUS")  # since MySQL 8.4
        told = [f"{name.lower()} = {row[name]}" for row in rows for name in _BINLOG_FILTERS if row[name]]
        return (f"{FILTERED} ({', '.join(told)}): remove the filter and restart it",) if told else ()

    def _named(self, what: str) -> dict[str, str]:
        """Return global VARIABLES or STATUS values by lower-case name, with source/replica for master/slave."""
        names = "', '".join((*self._variables(), _FLUSH) if what == "VARIABLES" else _STATES)
        rows = self._statements.table(f"SHOW GLOBAL {what} WHERE Variable_name IN ('{names}')")
        return {_newer(str(row["Variable_name"])): str(row["Value"]) for row in rows}

    def _lapses(self, variables: Mapping[str, str], status: Mapping[str, str]) -> Iterable[str]:
        told = {name.removeprefix(_SEMI_SYNC): value for name, value in (*variables.items(), *status.items())}
        if "enabled" not in told:
            yield "has no semi-sync plugin"
            return
        if told["enabled"] != "ON":
            yield "has semi-sync off"
        elif told.get("status") != "ON":
            yield "has fallen back from semi-sync to asynchronous replication"
        if int(told["timeout"]) < LASTING:
            yield f"has a semi-sync timeout of only {int(told['timeout']) / 1000:g} s"
        if told["wait_point"] != "AFTER_SYNC":
            yield f"shows transactions before they are acknowledged (semi-sync's wait point is {told['wait_point']})"
        if told["wait_no_replica"] != "ON":
            yield "skips semi-sync while no replica is connected (wait_no_replica or wait_no_slave is OFF)"

    def _other_readers(self) -> tuple[str, ...]:
        """Describe other readers of the binlog. They receive unacknowledged transactions, and may acknowledge them."""
        readers = self._readers()
        others = sorted({*readers} - self._who.accounts) or [
            name for name, is_ours in self._registered() if not is_ours
        ]
        if not others and len(readers) > self._most_readers:
            time.sleep(_MOMENT)  # one of them may be disconnecting
            others = ["an unregistered reader"] if len(self._readers()) > self._most_readers else []
        if not others:
            return ()
        return (f"has other readers of its binlog ({', '.join(others)}): point them at this cluster",)

    def _readers(self) -> list[str]:
        return [one.user for one in self._sessions() if one.command.startswith(_DUMP)]

    def _missing_privileges(self) -> Iterable[str]:
        given = _privileges(self._statements)
        if "ALL PRIVILEGES" in given:
            return
        if missing := [one for one in self.privileges if one not in given]:
            yield f"lacks privileges for the admin account: GRANT {', '.join(missing)} ON *.* is missing"
        if self.flavor is Flavor.MYSQL and given.isdisjoint(_DEFINER_PRIVILEGES):
            yield (
                f"lacks privileges for the admin account: GRANT {definer_privilege(self.version)} ON *.* is "
                "missing. Run it there with sql_log_bin = 0: in the binlog, it would stop replicas of other versions"
            )

    def check_reader(self, endpoint: Address, settings: SourceSettings) -> str | None:
        """Return a message if the replication account could not log in while this server is fenced."""
        if _administrator(settings) is settings:
            return None
        connection = SourceConnection.open(endpoint, settings, Wakeup(), None, ANSWER)
        try:
            given = _privileges(connection)
        finally:
            connection.close()
        super_admits = self.flavor is Flavor.MYSQL or version_number(self.version) < (11, 0, 1)
        if given & {self.admits, "ALL PRIVILEGES"} or (super_admits and "SUPER" in given):
            return None
        return (
            f"would refuse the replication account while fenced, as after a crash: GRANT {self.admits} ON *.* TO "
            f"{read_user(settings)}"
        )

    def _sessions(self) -> list[_Session]:
        rows = self._statements.table("SHOW PROCESSLIST")
        return [
            _Session(int(row["Id"] or 0), row["User"] or "", row["Command"] or "", row["State"] or "") for row in rows
        ]

    def _upstream(self) -> Upstream | None:
        rows = [
            {_older(name): value or "" for name, value in row.items()} for row in self._statements.table(self._channels)
        ]
        rows = [row for row in rows if row.get("Channel_Name") != _PROBE]
        if not rows:
            return None
        first = rows[0]
        running = first["Slave_IO_Running"], first["Slave_SQL_Running"]
        return Upstream(
            host=first["Master_Host"],
            port=int(first["Master_Port"] or 0),
            user=first["Master_User"],
            uuid=first.get("Master_UUID", "").lower(),
            server_id=int(first.get("Master_Server_Id") or 0),
            tls=first.get("Master_SSL_Allowed") == "Yes",
            runs="No" not in running,
            trouble="; ".join(_troubles(rows)),
        )

    # Changes

    def refuse_writes(self, until: float | None = None) -> None:
        """Make the server read-only. Raises QueryError (`LOCKED`) if running commits take over `COMMITS` seconds."""
        self._set(until, self._read_only)

    def shut(self, until: float | None = None) -> None:
        """Fence the server: admit only administrators, and disconnect all clients. A client that is waiting in a commit
        does not see it succeed.
        """
        self._set(until, self._shut)
        for _ in range(_ROUNDS):  # a client that was logging in shows up in a later round
            others = [one for one in self._clients() if _ACKNOWLEDGEMENT not in one.state]
            if not others:
                break
            self._kill(others, until)
        # Kill the semi-sync waiter last: MariaDB then reports success to all commits queued behind it.
        self._kill(self._clients(), until)

    def stop_writes(self, until: float | None = None) -> None:
        """Stop the event scheduler and set read_only. `shut` alone keeps neither events nor administrators out.

        read_only cannot be set while commits wait for an acknowledgement. It is left out then; those commits block all
        later ones.
        """
        variables = self._named("VARIABLES")
        if variables.get("event_scheduler") == "ON":
            self._set(until, {"event_scheduler": "0"})
        if not _is_read_only(variables) and not int(self._named("STATUS").get(f"{_SEMI_SYNC}wait_sessions", "0")):
            self.refuse_writes(until)

    def _clients(self) -> list[_Session]:
        """Return the client sessions: all except this cluster's and the server's own."""
        return [
            one
            for one in self._sessions()
            if one.number != self._who.number
            and one.user not in self._who.accounts | _NOT_PEOPLE
            and not one.command.startswith((_DUMP, "Daemon", "Killed"))
        ]

    def _kill(self, sessions: Sequence[_Session], until: float | None) -> None:
        for session in sessions:
            with contextlib.suppress(QueryError, Refused):  # it has already ended, or has more privileges than ours
                self.do(until, f"KILL {session.number}")

    def let_read(self, until: float | None = None) -> None:
        """Unfence the server, leaving read_only as it is."""
        self._set(until, self._unshut)

    def open(self, until: float | None = None, *, events: bool = False) -> None:
        """Unfence the server and make it writable. With `events`, also start the event scheduler."""
        door = {**self._writable, **self._unshut}
        running = {"event_scheduler": "1"} if events and self._scheduler() != "DISABLED" else {}
        try:
            self._set(until, {**running, **door})
        except QueryError as error:
            if error.code != _NO_EVENTS:
                raise
            self._set(until, door)
        if until is not None and self._door(self._named("VARIABLES")) is not Door.OPEN:
            raise LateError("the server was not made writable in time, and another node may be the leader by now")

    def _scheduler(self) -> str | None:
        """Return event_scheduler: ON, OFF, or DISABLED, which cannot be changed at run time."""
        return self._named("VARIABLES").get("event_scheduler")

    def demand_acknowledgements(self, until: float | None = None) -> None:
        """Enable semi-sync without a timeout. On a replica this blocks the applier, whose commits wait too."""
        self._set_semi_sync(until, self._waiting)

    @abstractmethod
    def demand_nothing(self, until: float | None = None) -> None:
        """Disable source-side semi-sync, which would block a replica's applier."""

    def make_room(self) -> None:
        """Raise max_connections by one, so that the cluster can connect and acknowledge the waiting commits."""
        self.do(None, "SET GLOBAL max_connections = @@GLOBAL.max_connections + 1")

    def begin_closed(self) -> None:
        """Make the server start fenced. This does nothing on MariaDB, which needs the settings in my.cnf."""
        return

    def reaches(self, endpoint: Address) -> bool:  # noqa: ARG002
        """Return whether this server can reach another one. Always False on MariaDB, which has no way to test that."""
        return False

    @abstractmethod
    def pause_replication(self, until: float | None = None) -> None: ...

    @abstractmethod
    def resume_replication(self, until: float | None = None) -> None: ...

    @abstractmethod
    def end_replication(self, until: float | None = None) -> None:
        """Stop replication and delete its configuration, so that it does not resume after a restart."""

    @abstractmethod
    def replicate(self, upstream: Upstream, password: str, until: float | None = None) -> None:
        """Start replicating from `upstream`, after the server's own last transaction."""

    @abstractmethod
    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        """Wait up to `seconds` (less than `ANSWER`) for the server to apply `gtids`, and return whether it did."""

    def enable_events(self, resting: Collection[str]) -> tuple[list[str], list[str]]:
        """Enable the events that were replicated from the old source. Returns the enabled names, and the errors.

        `resting` names the events that were disabled there: a replica gives all events the same status.
        """
        enabled, errors = [], []
        for event in self._events("STATUS IN ('SLAVESIDE_DISABLED', 'REPLICA_SIDE_DISABLED')"):
            if event.name not in resting:
                try:
                    self._enable(event)
                    enabled.append(event.name)
                except (QueryError, Refused) as error:
                    errors.append(f"{event.name}: {error}")
        return enabled, errors

    def _enable(self, event: _Event) -> None:
        """ALTER EVENT stores the session's user, character set and collation in the event: use the event's own."""
        statement = f"ALTER DEFINER = {event.definer} EVENT {event.name} ENABLE".encode().hex()
        converted = self._ask(f"SELECT HEX(CONVERT(_utf8mb4 X'{statement}' USING {_quoted(event.character_set)}))")
        session = (
            f"character_set_client = {_text(event.character_set)}, collation_connection = {_text(event.collation)}"
        )
        try:
            self.do(None, f"SET SESSION {session}")
            self.do(None, bytes.fromhex(converted).decode(errors="surrogateescape"))
        finally:
            self.do(None, "SET NAMES utf8mb4")

    def _events(self, condition: str, prefix: str = "") -> list[_Event]:
        columns = "EVENT_SCHEMA, EVENT_NAME, DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION"
        events = []
        for row in self._statements.table(f"{prefix}SELECT {columns} FROM information_schema.EVENTS WHERE {condition}"):
            schema, name, definer, character_set, collation = (value or "" for value in row.values())
            user, _, host = definer.rpartition("@")
            quoted = f"{_quoted(schema)}.{_quoted(name)}", f"{_quoted(user)}@{_quoted(host)}"
            events.append(_Event(*quoted, character_set, collation))
        return events

    # Differences between MySQL and MariaDB

    _briefly: ClassVar[str] = ""
    """Prefix for a statement that must not wait long for a lock."""
    _channels: ClassVar[str]
    _most_readers: ClassVar[int]
    """The most binlog dump threads that this cluster can have on a server, including those of former leaders."""
    _read_only: ClassVar[Mapping[str, str]]
    _writable: ClassVar[Mapping[str, str]]
    _shut: ClassVar[Mapping[str, str]]
    _unshut: ClassVar[Mapping[str, str]]
    _waiting: ClassVar[Mapping[str, str]]
    """The semi-sync settings that make commits wait. The one that enables semi-sync comes last."""

    @abstractmethod
    def _variables(self) -> tuple[str, ...]: ...

    @abstractmethod
    def _identity(self, variables: Mapping[str, str]) -> str: ...

    @abstractmethod
    def _door(self, variables: Mapping[str, str]) -> Door: ...

    @abstractmethod
    def _executed(self) -> tuple[GtidSet, ExecutedSet, MariadbState]:
        """Return `Look.committing`, `Look.executed` and `Look.applied`."""

    @abstractmethod
    def _registered(self) -> list[tuple[str, bool]]:
        """Return the name of each registered replica, and whether it is this cluster."""

    @abstractmethod
    def _beginning(self, variables: Mapping[str, str]) -> tuple[bool, bool | None]:
        """Return `Look.touched` and `Look.begins_closed`."""

    @abstractmethod
    def _unfit(self, variables: Mapping[str, str]) -> Iterable[str]: ...


class _Mysql(ManagedServer):
    flavor = Flavor.MYSQL
    admits = "CONNECTION_ADMIN"
    privileges = (
        *("REPLICATION SLAVE", "REPLICATION CLIENT", "RELOAD", "PROCESS", "EVENT"),
        *("CONNECTION_ADMIN", "SYSTEM_VARIABLES_ADMIN", "PERSIST_RO_VARIABLES_ADMIN", "REPLICATION_SLAVE_ADMIN"),
        "SYSTEM_USER",
    )
    _channels = "SHOW REPLICA STATUS"
    _most_readers = 1  # a new dump thread ends the previous one
    _read_only = MappingProxyType({"super_read_only": "1"})
    _writable = MappingProxyType({"read_only": "0"})  # also clears super_read_only
    _shut = MappingProxyType({"offline_mode": "1"})
    _unshut = MappingProxyType({"offline_mode": "0"})
    _waiting = MappingProxyType(
        {
            "rpl_semi_sync_source_timeout": "4294967295",
            "rpl_semi_sync_source_wait_point": "'AFTER_SYNC'",
            "rpl_semi_sync_source_wait_no_replica": "1",
            "rpl_semi_sync_source_wait_for_replica_count": "1",
            "rpl_semi_sync_source_enabled": "1",
        }
    )

    def _variables(self) -> tuple[str, ...]:
        names = (
            "read_only",
            "super_read_only",
            "offline_mode",
            "max_connections",
            "server_id",
            "server_uuid",
            "log_bin",
            "gtid_mode",
            "log_replica_updates",
            *("replica_skip_errors", "replica_exec_mode", "event_scheduler"),
        )
        return (*names, "persisted_globals_load", *self._waiting, *map(_old_variable, self._waiting))

    def _has_old_plugin(self) -> bool:
        shown = self._statements.table("SHOW GLOBAL VARIABLES LIKE 'rpl_semi_sync_master_enabled'")
        return self._old_plugin or bool(shown)

    def _backup(self) -> str:
        holder = blockers.backup_lock_holder(self._statements.table)
        return holder and f"cannot stop replication while {holder} holds LOCK INSTANCE FOR BACKUP: end the backup first"

    def _unproven_boot(self, status: Mapping[str, str]) -> int | None:
        from_files = self._ask(
            "SELECT COUNT(*) FROM performance_schema.variables_info "
            "WHERE VARIABLE_SOURCE NOT IN ('COMPILED', 'COMMAND_LINE', 'DYNAMIC')"
        )
        return None if from_files != "0" else int(self._ask("SELECT UNIX_TIMESTAMP()")) - int(status["uptime"])

    def _identity(self, variables: Mapping[str, str]) -> str:
        return f"uuid:{variables.get('server_uuid', '').lower()}"

    def _door(self, variables: Mapping[str, str]) -> Door:
        if variables.get("offline_mode") == "ON":
            return Door.CLOSED
        return Door.READABLE if variables.get("read_only") == "ON" else Door.OPEN

    def _executed(self) -> tuple[GtidSet, ExecutedSet, MariadbState]:
        committing = parse_gtid_owned(self._ask("SELECT @@GLOBAL.gtid_owned"))  # must be read first: see `checks`
        return committing, GtidSet.parse(self._ask("SELECT @@GLOBAL.gtid_executed")), MariadbState()

    def _registered(self) -> list[tuple[str, bool]]:
        rows = self._statements.table("SHOW REPLICAS")
        known = [((row["Replica_UUID"] or "").lower(), row["Server_Id"]) for row in rows]
        return [(uuid or f"server_id {number}", uuid == self._who.uuid.lower()) for uuid, number in known]

    def _beginning(self, variables: Mapping[str, str]) -> tuple[bool, bool | None]:
        rows = self._statements.table("SELECT * FROM performance_schema.persisted_variables")
        kept = {row["VARIABLE_NAME"]: row["VARIABLE_VALUE"] for row in rows}
        closed = all(kept.get(name) == "ON" for name in ("super_read_only", "offline_mode"))
        touched = self._ask(
            "SELECT COUNT(*) FROM performance_schema.variables_info WHERE VARIABLE_SOURCE = 'DYNAMIC' "
            "AND VARIABLE_NAME IN ('read_only', 'super_read_only', 'offline_mode')"
        )
        return touched != "0", closed and variables.get("persisted_globals_load") == "ON"

    def _unfit(self, variables: Mapping[str, str]) -> Iterable[str]:
        for name in ("log_bin", "gtid_mode", "log_replica_updates"):
            if variables.get(name) != "ON":
                yield f"has {name} off"
        if f"{_SEMI_SYNC}enabled" not in variables:
            yield "lacks semi-sync: INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'"

    def begin_closed(self) -> None:
        """Persist the fencing settings in mysqld-auto.cnf."""
        self.do(None, "SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON")

    def reaches(self, endpoint: Address) -> bool:
        """Probe through a temporary replication channel. Its user does not exist, so a refusal counts as reachable."""
        channel = f"FOR CHANNEL '{_PROBE}'"
        place = f"SOURCE_HOST = {_text(endpoint.host)}, SOURCE_PORT = {endpoint.port}, SOURCE_USER = '{_PROBE}'"
        self.do(
            None,
            f"CHANGE REPLICATION SOURCE TO {place}, SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 1 {channel}",
            f"START REPLICA IO_THREAD {channel}",
        )
        try:
            ends = time.monotonic() + ANSWER
            while time.monotonic() < ends:
                (row,) = self._statements.table(f"SHOW REPLICA STATUS {channel}")
                if error := int(row["Last_IO_Errno"] or 0):
                    return error not in _AWAY
                time.sleep(_GLANCE)
            return False
        finally:
            self.do(None, f"STOP REPLICA {channel}", f"RESET REPLICA ALL {channel}")

    def demand_nothing(self, until: float | None = None) -> None:
        self._set_semi_sync(until, {"rpl_semi_sync_source_enabled": "0"})

    def pause_replication(self, until: float | None = None) -> None:
        self.do(until, "STOP REPLICA")

    def resume_replication(self, until: float | None = None) -> None:
        self.do(until, "START REPLICA")

    def end_replication(self, until: float | None = None) -> None:
        self.do(until, "STOP REPLICA", "RESET REPLICA ALL")

    def replicate(self, upstream: Upstream, password: str, until: float | None = None) -> None:
        options = {
            "SOURCE_HOST": _text(upstream.host),
            "SOURCE_PORT": str(upstream.port),
            "SOURCE_USER": _text(upstream.user),
            "SOURCE_PASSWORD": _text(password),
            "SOURCE_AUTO_POSITION": "1",
            "SOURCE_CONNECT_RETRY": "1",
            "SOURCE_RETRY_COUNT": "0",  # unlimited
            **({"SOURCE_SSL": "1"} if upstream.tls else {"GET_SOURCE_PUBLIC_KEY": "1"}),
        }
        change = ", ".join(f"{name} = {value}" for name, value in options.items())
        self.do(until, "STOP REPLICA", f"CHANGE REPLICATION SOURCE TO {change}", "START REPLICA")

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        return self._ask(f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{gtids}', {seconds})") == "0"


class _Mariadb(ManagedServer):
    flavor = Flavor.MARIADB
    admits = "CONNECTION ADMIN"
    privileges = (
        *("REPLICATION SLAVE", "BINLOG MONITOR", "RELOAD", "PROCESS", "EVENT", "SET USER", "SLAVE MONITOR"),
        *("CONNECTION ADMIN", "READ_ONLY ADMIN", "REPLICATION SLAVE ADMIN", "REPLICATION MASTER ADMIN"),
        "SUPER",
    )
    _briefly = "SET STATEMENT max_statement_time = 0.5 FOR "
    _channels = "SHOW ALL SLAVES STATUS"
    _most_readers = 3
    _read_only = MappingProxyType({"read_only": "1"})
    _writable = MappingProxyType({"read_only": "0"})
    _shut = MappingProxyType({"init_connect": _text(CLOSED)})
    _unshut = MappingProxyType({"init_connect": "''"})
    _waiting = MappingProxyType(
        {
            "rpl_semi_sync_master_timeout": "18446744073709551615",
            "rpl_semi_sync_master_wait_point": "'AFTER_SYNC'",
            "rpl_semi_sync_master_wait_no_slave": "1",
            "rpl_semi_sync_master_enabled": "1",
        }
    )

    def _variables(self) -> tuple[str, ...]:
        return (
            *("read_only", "init_connect", "max_connections", "server_id", "log_bin", "log_slave_updates"),
            *("slave_skip_errors", "slave_exec_mode", "event_scheduler"),
            *self._waiting,
        )

    def _identity(self, variables: Mapping[str, str]) -> str:
        return f"server_id:{variables.get('server_id')}"

    def _door(self, variables: Mapping[str, str]) -> Door:
        if variables.get("init_connect", "").startswith("SIGNAL"):
            return Door.CLOSED
        return Door.READABLE if _is_read_only(variables) else Door.OPEN

    def _executed(self) -> tuple[GtidSet, ExecutedSet, MariadbState]:
        applied = MariadbState.parse(self._ask("SELECT @@GLOBAL.gtid_slave_pos"))
        return GtidSet(), MariadbState.parse(self._ask("SELECT @@GLOBAL.gtid_binlog_state")), applied

    def _registered(self) -> list[tuple[str, bool]]:
        numbers = [int(row["Server_id"] or 0) for row in self._statements.table("SHOW SLAVE HOSTS")]
        return [(f"server_id {number}", (number - self._who.server_id) % STRIDE == 0) for number in numbers]

    def _unfit(self, variables: Mapping[str, str]) -> Iterable[str]:
        if version_number(self.version) < _OLDEST_MARIADB:
            yield f"runs MariaDB {self.version}: expected 10.5.9 or newer"
        for name in ("log_bin", "log_replica_updates"):
            if variables.get(name) != "ON":
                yield f"has {name.replace('replica', 'slave')} off"

    def _beginning(self, variables: Mapping[str, str]) -> tuple[bool, bool | None]:
        touched = self._ask(
            "SELECT COUNT(*) FROM information_schema.SYSTEM_VARIABLES "
            "WHERE VARIABLE_NAME IN ('READ_ONLY', 'INIT_CONNECT') AND GLOBAL_VALUE_ORIGIN = 'SQL'"
        )
        if touched != "0":
            return True, None
        return False, self._door(variables) is Door.CLOSED and _is_read_only(variables)

    def _kill(self, sessions: Sequence[_Session], until: float | None) -> None:
        kills = " ".join(f"KILL {one.number};" for one in sessions)  # one batch: a thousand round trips would be slow
        if kills:
            self.do(until, f"BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR {_GONE} BEGIN END; {kills} END")

    def refuse_writes(self, until: float | None = None) -> None:
        super().refuse_writes(until)
        if self._scheduler() == "ON":
            self._set(until, {"event_scheduler": "0"})  # read_only does not stop events that are defined by root

    def demand_nothing(self, until: float | None = None) -> None:
        self._set(until, {"rpl_semi_sync_master_enabled": "0"})

    def pause_replication(self, until: float | None = None) -> None:
        self.do(until, "STOP ALL SLAVES")

    def resume_replication(self, until: float | None = None) -> None:
        self.do(until, "START ALL SLAVES")

    def end_replication(self, until: float | None = None) -> None:
        names = [_text(row["Connection_name"] or "") for row in self._statements.table(self._channels)] or ["''"]
        self.do(until, "STOP ALL SLAVES", *(f"RESET SLAVE {name} ALL" for name in names))

    def replicate(self, upstream: Upstream, password: str, until: float | None = None) -> None:
        options = {
            "MASTER_HOST": _text(upstream.host),
            "MASTER_PORT": str(upstream.port),
            "MASTER_USER": _text(upstream.user),
            "MASTER_PASSWORD": _text(password),
            "MASTER_USE_GTID": "slave_pos",
            "MASTER_CONNECT_RETRY": "1",
            "MASTER_SSL": "1" if upstream.tls else "0",
            "MASTER_SSL_VERIFY_SERVER_CERT": "0",
        }
        change = ", ".join(f"{name} = {value}" for name, value in options.items())
        # Its own writes are only in its binlog, and gtid_current_pos finds them only under its current server_id.
        _, executed, applied = self._executed() if self._who.number else (None, MariadbState(), MariadbState())
        assert isinstance(executed, MariadbState)
        newest: dict[int, MariadbGtid] = {}
        for gtid in (*executed, *applied):
            newest[gtid.domain] = max(gtid, newest.get(gtid.domain, gtid), key=lambda one: one.sequence)
        place = f"SET GLOBAL gtid_slave_pos = '{','.join(map(str, newest.values()))}'"
        self.do(until, "STOP SLAVE", place, f"CHANGE MASTER TO {change}", "START SLAVE")

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        assert isinstance(gtids, MariadbState)
        position = ",".join(map(str, gtids.position().values()))
        return self._ask(f"SELECT MASTER_GTID_WAIT('{position}', {seconds})") == "0"


SERVERS: Final[Mapping[Flavor, type[ManagedServer]]] = {Flavor.MYSQL: _Mysql, Flavor.MARIADB: _Mariadb}


def _troubles(rows: Sequence[Mapping[str, str]]) -> Iterable[str]:
    """Yield the reasons why a replica will not apply every transaction promptly."""
    if len(rows) > 1:
        yield f"replicates from {len(rows)} sources"
    for row in rows:
        for thread in ("IO", "SQL"):
            if error := row.get(f"Last_{thread}_Error"):
                yield error
        if row["Slave_IO_Running"] == "No" or row["Slave_SQL_Running"] == "No":
            yield "has stopped replicating"
        if int(row.get("SQL_Delay") or 0):
            yield f"is a delayed replica (SQL_Delay is {row['SQL_Delay']} s)"
        if filters := [name for name in _FILTERS if row.get(f"Replicate_{name}")]:
            yield f"has replication filters (replicate_{', '.join(filters).lower()})"


def _privileges(statements: Statements) -> set[str]:
    """Return the global privileges of the current account."""
    given: set[str] = set()
    for row in statements.table("SHOW GRANTS"):
        match = _GRANT.match(next(iter(row.values())) or "")
        given |= {name.strip() for name in match[1].split(",")} if match else set()
    return given


def _newer(name: str) -> str:
    return name.lower().replace("master", "source").replace("slave", "replica")


def _old_variable(name: str) -> str:
    return name.replace("source", "master").replace("replica", "slave")


def _is_read_only(variables: Mapping[str, str]) -> bool:
    """Return whether read_only is set. Since MariaDB 12.0 it can also be NO_LOCK or NO_LOCK_NO_ADMIN."""
    return variables.get("read_only", "OFF") != "OFF"


def definer_privilege(version: str) -> str:
    """Return the name that this MySQL version has for the privilege to alter another account's event."""
    return _DEFINER_PRIVILEGES[version_number(version) >= (8, 2)]


def _older(name: str) -> str:
    return name.replace("Source", "Master").replace("Replica_", "Slave_")


def _quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def _administrator(settings: SourceSettings) -> SourceSettings:
    """Return the settings with the admin account's credentials, if a separate admin account is configured."""
    failover = settings.failover
    files = {"user_file": failover.admin_user_file, "password_file": failover.admin_password_file}
    return settings if failover.admin_user_file is None else settings.model_copy(update=files)
