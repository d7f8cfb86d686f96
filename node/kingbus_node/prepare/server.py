"""A server that is being prepared: the settings that it lacks, and which of them can be changed while it runs."""

from __future__ import annotations

import contextlib
import re
import zlib
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from kingbus_node.dbserver import init_connect
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.session import DbaSession, variable_name
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.identity import STRIDE
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC
from kingbus_node.dbserver.managed.requirements import FLUSH_AT_COMMIT, LOSSY_FLUSH, SEMI_SYNC_LIBRARY, SEMI_SYNC_PLUGIN
from kingbus_node.provision.plugins import install_plugin

_FIRST_ID: Final = 1000  # lower ones are left to people, and to the clusters
_NET_TIMEOUT: Final = 10
"""Seconds of slave_net_timeout, for which a node that hangs can delay a failover of MariaDB."""
_OPTION_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n", "\r": r"\r", "\t": r"\t"})


class Server:
    """The source or a candidate. Methods raise ServerError.

    `persist`: the settings to change now. `option_lines`: those that need my.cnf and a restart. `todo`: other work that
    is left to the DBA, each to follow the server's name.
    """

    def __init__(self, session: DbaSession) -> None:
        self.session, self.address = session, session.address
        self.variables = session.variables()
        self.channels = ReplicaChannel(session).others()
        self.persist: dict[str, str] = {}
        self.option_lines: dict[str, str] = {}
        self.todo: list[str] = []

    @property
    def server_id(self) -> int:
        """The id that it will have."""
        return int({**self.variables, **self.persist, **self.option_lines}["server_id"])

    def readers(self) -> list[str]:
        """Return the user of each connection that reads its binlog."""
        sessions = self.session.connection.table("SHOW PROCESSLIST")
        return [str(row["User"]) for row in sessions if str(row["Command"]).startswith("Binlog Dump")]

    def registered_replicas(self) -> Sequence[Mapping[str, str | None]]:
        """Return the rows of SHOW REPLICAS; none if the account may not list them."""
        with contextlib.suppress(QueryError, Refused):
            is_new = self.session.replica_keyword == "REPLICA"
            return self.session.connection.table("SHOW REPLICAS" if is_new else "SHOW SLAVE HOSTS")
        return ()

    def persisted(self) -> dict[str, str]:
        """Return what SET PERSIST has stored on MySQL 8.0 or newer."""
        if self.session.is_mariadb:
            return {}
        rows = self.session.connection.query("SELECT * FROM performance_schema.persisted_variables")
        return {str(name): value or "" for name, value in rows}

    def is_managed(self, admin: str) -> bool:
        """Return whether failover has already changed its settings. `admin` is the account that manages servers."""
        is_fenced = init_connect.is_fenced(self.variables["init_connect"]) or "offline_mode" in self.persisted()
        return is_fenced or self._is_polled(admin)

    def _is_polled(self, admin: str) -> bool:
        return bool(self.session.value(f"SELECT 1 FROM information_schema.PROCESSLIST WHERE USER = {quote(admin)}"))

    def replicates_from(self, source: Server) -> bool:
        return [one.source.name for one in self.channels] == [source.variables[self.session.dialect.identity_variable]]

    def plan_settings(self, admin: str | None) -> None:
        """Find the missing settings, except for GTIDs and the server_id, which depend on the other servers. `admin` is
        the account that manages it, or None without failover.
        """
        for name in self.session.dialect.required_for_failover if admin else ("log_bin",):
            if name != "gtid_mode" and self.variables.get(name) != "ON":
                self.option_lines[name] = "binlog" if name == "log_bin" else "ON"
        if "log_bin" in self.option_lines and self.variables["binlog_format"] != "ROW":
            self.option_lines["binlog_format"] = "ROW"
        if not admin:
            return
        if self.variables[FLUSH_AT_COMMIT] in LOSSY_FLUSH:
            self._change(FLUSH_AT_COMMIT, "1")
        if self.session.is_mariadb:
            self.option_lines |= self._mariadb_failover_lines(admin)
        elif not self.session.can_persist:
            self.option_lines["persisted_globals_load"] = "ON"

    def _mariadb_failover_lines(self, admin: str) -> dict[str, str]:
        """Return the lines that my.cnf may lack. A value from SET GLOBAL does not count: a restart would undo it."""
        variables = self.variables
        rows = self.session.connection.query(
            "SELECT LOWER(VARIABLE_NAME) FROM information_schema.SYSTEM_VARIABLES WHERE GLOBAL_VALUE_ORIGIN = 'SQL'"
        )
        changed = {str(name) for (name,) in rows}
        current = self._init_connect()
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
        actual = {**variables, "init_connect": wanted["init_connect"] if init_connect.is_fenced(current) else current}
        if "init_connect" in changed and self._is_polled(admin):
            # A cluster has unfenced it, which hides how it started. The cluster's status knows that.
            actual |= {name: wanted[name] for name in ("event_scheduler", "read_only") if name in changed}
            actual["init_connect"], changed = wanted["init_connect"], set()
        lines = {name: value for name, value in wanted.items() if actual[name] != value or name in changed}
        if "event_scheduler" in lines and scheduler:  # only the fence tells the cluster to turn it on again
            lines["init_connect"] = wanted["init_connect"]
        return lines

    def _init_connect(self) -> str:
        """Return all of init_connect. SHOW VARIABLES has only the characters of utf8mb3."""
        return bytes.fromhex(self.session.value("SELECT HEX(@@GLOBAL.init_connect)")).decode(errors="replace")

    def plan_server_id(self, clashing: Collection[int], taken: Collection[int]) -> None:
        """Choose another id, which is not `taken`, if its own is one of the `clashing` ones."""
        if self.server_id and self.server_id not in clashing:
            return
        # The next free number could be that of a replica that is stopped, or that reads from the cluster.
        seed = self.variables.get("server_uuid") or str(self.address)
        start = _FIRST_ID + zlib.crc32(seed.encode()) % (STRIDE // 2)
        self._change("server_id", str(next(number for number in range(start, STRIDE) if number not in taken)))

    def _change(self, name: str, value: str) -> None:
        (self.persist if self.session.can_persist else self.option_lines)[name] = value

    @property
    def has_semi_sync(self) -> bool:
        return variable_name(self.variables, f"{SEMI_SYNC}enabled") in self.variables

    def install_semi_sync(self) -> None:
        install_plugin(self.session, SEMI_SYNC_PLUGIN, SEMI_SYNC_LIBRARY)
        self.session.run(f"SET GLOBAL {SEMI_SYNC}enabled = OFF")  # an option with the prefix loose- may have set it


def option_file_lines(settings: Mapping[str, str]) -> list[str]:
    """Return the settings as a group of my.cnf."""
    return ["[mysqld]", *(f"{name} = {_option_value(value)}" for name, value in settings.items())]


def _option_value(value: str) -> str:
    return value if re.fullmatch(r"\w+", value) else f'"{value.translate(_OPTION_ESCAPES)}"'
