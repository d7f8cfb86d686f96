"""The plan for one server: the settings that it lacks, and which of them can be changed while it runs."""

import re
import zlib
from collections.abc import Collection, Mapping
from typing import Final

from kingbus_node.dbserver import init_connect
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.parallel_setup import warning_on_refusal
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.access import Access, read_init_connect
from kingbus_node.dbserver.facts.group import Group, read_group, read_members
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import STRIDE, ServerIdentity
from kingbus_node.dbserver.facts.management import may_change_settings, read_provider
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC
from kingbus_node.dbserver.facts.sessions import read_binlog_readers, read_sessions
from kingbus_node.dbserver.facts.variables import read_persisted, read_set_since_start, read_variables
from kingbus_node.dbserver.managed.requirements import FLUSH_AT_COMMIT, LOSSY_FLUSH
from kingbus_node.dbserver.parallel_change import ParallelChange, lacking_option_lines, plan_set_up
from kingbus_node.dbserver.parallel_safety import FORMAT, ApplySource
from kingbus_node.util.problems import Text

_FIRST_ID: Final = 1000  # lower ones are left to people, and to the clusters
_MAX_SKIPPED_IDS: Final = 100
_NET_TIMEOUT: Final = 10
"""Seconds of slave_net_timeout, for which a node that hangs can delay a failover of MariaDB."""
_OPTION_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n", "\r": r"\r", "\t": r"\t"})


class ServerPlan:
    """The changes that the source or a candidate needs. Methods raise ServerError.

    `variables`, `identity`, `access`, `channels` and MariaDB's `binlog_state` are from before any change.

    :ivar group: the Group Replication or Galera cluster that it is in at present
    :ivar provider: the cloud provider that runs it, if that is a known one
    :ivar can_persist: the DBA's account can change its settings with SET PERSIST
    :ivar persist: the settings to change now
    :ivar option_lines: the settings that need my.cnf and a restart
    :ivar todo: other work that is left to the DBA, each as a phrase that follows the server's name
    :ivar differences: such phrases on what keeps it from behaving as the source does
    :ivar parallel: the change that lets it keep pace with the source
    :ivar parallel_lines: the lines for my.cnf that keep that change, if the server needs no restart for other lines
    """

    def __init__(self, session: DbaSession) -> None:
        self.session = session
        self.address = session.address
        self.dialect = session.dialect
        self.variables = read_variables(session)
        self.identity = ServerIdentity.of(self.variables)
        self.access = Access.of(self.dialect, self.variables)
        self.channels = ReplicaChannel(session).others()
        self.binlog_state = read_gtids(session).executed if self.dialect.is_mariadb else None
        self.provider = read_provider(session)
        self.group = _present_group(session)
        self.can_persist = may_change_settings(session.grants, self.dialect) and session.can_persist
        self.persist: dict[str, str] = {}
        self.option_lines: dict[str, str] = {}
        self.todo: list[Text] = []
        self.differences: list[str] = []
        self.parallel = ParallelChange()
        self.parallel_lines: dict[str, str] = {}

    @property
    def server_id(self) -> int:
        """The id that it will have."""
        return int({**self.variables, **self.persist, **self.option_lines}["server_id"])

    @property
    def binlog_format(self) -> str:
        """The format that it will have."""
        return self.option_lines.get(FORMAT, self.variables[FORMAT])

    @property
    def lacks_gtids(self) -> bool:
        return self.dialect.has_gtid_mode and self.variables["gtid_mode"] != "ON"

    @property
    def has_work(self) -> bool:
        """Whether something is left to the DBA."""
        return bool(self.option_lines or self.todo or self.differences)

    @property
    def is_delayed(self) -> bool:
        return any(channel.delay for channel in self.channels)

    def readers(self) -> list[str]:
        """Return the user of each connection that reads its binlog now."""
        return [reader.user for reader in read_binlog_readers(self.session)]

    def is_managed(self, admin: str) -> bool:
        """Return whether failover has already changed its settings. `admin` is the account that manages servers."""
        if self.dialect.has_offline_mode:  # a cluster persists it, and a DBA may have set it for other reasons
            has_fence = "offline_mode" in read_persisted(self.session)
        else:
            has_fence = self.access.is_fenced
        return has_fence or self.is_polled(admin)

    def is_polled(self, admin: str) -> bool:
        """Return whether a leader watches it now, which shows as a session of the account `admin`."""
        return any(session.user == admin for session in read_sessions(self.session))

    def replicates_from(self, source: ServerPlan) -> bool:
        return [channel.source.name for channel in self.channels] == [source.identity.name]

    def plan_settings(self, admin: str | None) -> None:
        """Find the missing settings, except for GTIDs and the server_id, which depend on the other servers. `admin` is
        the account that manages it, or None without failover.
        """
        required = self.dialect.required_for_failover if admin else ("log_bin",)
        for name in required:
            if name != "gtid_mode" and self.variables.get(name) != "ON":
                self.option_lines[name] = "binlog" if name == "log_bin" else "ON"
        if not admin:  # without failover, the cluster needs only the binlog. With it, `row_format` plans the format
            if "log_bin" in self.option_lines and self.variables[FORMAT] != "ROW":
                self.option_lines[FORMAT] = "ROW"
            return
        if self.variables[FLUSH_AT_COMMIT] in LOSSY_FLUSH:
            self._change(FLUSH_AT_COMMIT, "1")
        # MariaDB keeps its fence in my.cnf. MySQL persists it, and so must load its persisted settings.
        if not self.dialect.has_set_persist:
            self.option_lines |= self._failover_option_lines(admin)
        elif not self.can_persist:
            self.option_lines["persisted_globals_load"] = "ON"
        if self.variables["sync_binlog"] != "1":
            self._change("sync_binlog", "1")

    def plan_parallel_apply(self, source: ApplySource | None) -> None:
        """Find the settings that let it keep pace. Call this last: they alone are no reason for a restart."""
        with warning_on_refusal(self.session):
            self.parallel = plan_set_up(self.session, source)
            lines = lacking_option_lines(self.session, self.parallel)
            # If other lines need a restart anyway, these are listed with them.
            if self.option_lines:
                self.option_lines |= lines
            else:
                self.parallel_lines = lines

    def _failover_option_lines(self, admin: str) -> dict[str, str]:
        """Return the lines that MariaDB's my.cnf may lack, so that it starts fenced, read-only and crash-safe.

        The file cannot be read from here, so the running values stand for it. A value from SET GLOBAL does not count,
        because a restart would undo it.
        """
        variables = self.variables
        changed = read_set_since_start(self.session)
        current = read_init_connect(self.session)
        # A fenced server runs without its scheduler. Its init_connect then records whether the DBA wants it on.
        scheduler = variables["event_scheduler"] == "ON" or init_connect.wants_scheduler(current)
        wanted = {
            "server_id": variables["server_id"],
            FLUSH_AT_COMMIT: self.option_lines.get(FLUSH_AT_COMMIT, variables[FLUSH_AT_COMMIT]),
            "sync_binlog": "1",
            "slave_net_timeout": str(min(_NET_TIMEOUT, int(variables["slave_net_timeout"]))),
            # read_only does not stop an administrator's events, which would write before the cluster allows it.
            "event_scheduler": "DISABLED" if variables["event_scheduler"] == "DISABLED" else "OFF",
            "read_only": "ON",
            "init_connect": init_connect.fenced(current, scheduler=scheduler),
        }
        # Any existing fence will do, even if its text is not exactly the wanted one.
        actual = {**variables, "init_connect": wanted["init_connect"] if self.access.is_fenced else current}
        # The leader opens a replica with two statements, and may be between them: read_only comes first.
        is_opened = "init_connect" in changed or ("read_only" in changed and self.access.is_fenced)
        if is_opened and self.is_polled(admin):
            # A running cluster has unfenced it with SET GLOBAL, which hides how it started. Assume that my.cnf has
            # these lines, and leave it to the cluster's status to report if it does not.
            actual |= {name: wanted[name] for name in ("event_scheduler", "read_only") if name in changed}
            actual["init_connect"] = wanted["init_connect"]
            changed = frozenset()
        lines = {name: value for name, value in wanted.items() if actual[name] != value or name in changed}
        if "event_scheduler" in lines and scheduler:  # only the fence tells the cluster to turn it on again
            lines["init_connect"] = wanted["init_connect"]
        return lines

    def plan_server_id(self, clashing: Collection[int], taken: Collection[int]) -> None:
        """Choose another id, which is not `taken`, if its own is one of the `clashing` ones."""
        # A server with server_id 0 cannot take part in replication, so it always gets another id.
        if self.server_id and self.server_id not in clashing:
            return
        free = (number for number in range(self._first_generated_id, STRIDE) if number not in taken)
        self._change("server_id", str(next(free)))

    @property
    def _first_generated_id(self) -> int:
        """The lowest free number could be that of a replica that is stopped, or that reads from the cluster."""
        seed = self.identity.uuid or str(self.address)
        return _FIRST_ID + zlib.crc32(seed.encode()) % (STRIDE // 2)

    @property
    def has_generated_id(self) -> bool:
        """Whether `plan_server_id` has chosen its id, so that an unknown server is unlikely to have it too."""
        return 0 <= self.server_id - self._first_generated_id < _MAX_SKIPPED_IDS

    def _change(self, name: str, value: str) -> None:
        """Plan a setting: with SET PERSIST if the server can, and otherwise as a line for my.cnf."""
        if self.can_persist:
            self.persist[name] = value
        else:
            self.option_lines[name] = value

    @property
    def has_semi_sync(self) -> bool:
        return f"{SEMI_SYNC}enabled" in self.variables


def _present_group(session: DbaSession) -> Group | None:
    """Return the server's group, unless it has left that: it is not online there, and knows no members."""
    group = read_group(session)
    return group if group is not None and (group.is_online or read_members(session, group)) else None


def option_file_lines(settings: Mapping[str, str]) -> list[str]:
    """Return the settings as a group of my.cnf."""
    return ["[mysqld]", *(f"{name} = {_option_value(value)}" for name, value in settings.items())]


def _option_value(value: str) -> str:
    return value if re.fullmatch(r"\w+", value) else f'"{value.translate(_OPTION_ESCAPES)}"'
