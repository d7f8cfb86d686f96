"""Set up replication and wait for it, using each flavour's SQL syntax.

MySQL: manual, "CHANGE REPLICATION SOURCE TO Statement" and "SHOW REPLICA STATUS Statement"; MariaDB: knowledge base,
"CHANGE MASTER TO" and "Global Transaction ID".
"""

from dataclasses import dataclass

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, text
from kingbus_node.demo.waiting import wait_until


@dataclass(frozen=True, slots=True)
class Upstream:
    """The address and account that a replica connects with."""

    port: int
    user: str = REPLICATION_USER
    password: str = REPLICATION_PASSWORD
    host: str = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class FilePosition:
    """The start position of a replica that does not use GTIDs. An empty name means the source's first file."""

    file: str = ""
    position: int = 4


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """The main columns of SHOW REPLICA STATUS, for either flavour."""

    io_running: str
    """`Yes`, `No`, `Connecting` (MySQL) or `Preparing` (MariaDB)."""
    sql_running: str
    io_error: str
    sql_error: str
    source_file: str
    read_position: int
    executed_file: str
    executed_position: int
    gtids: str
    """The executed GTIDs: MySQL's Executed_Gtid_Set, or MariaDB's gtid_slave_pos."""

    @property
    def broken(self) -> str:
        """The error that has stopped replication, or '' if it is running or will retry."""
        if self.sql_error:
            return f"the applier stopped: {self.sql_error}"
        if self.io_error and self.io_running == "No":
            return f"the receiver stopped: {self.io_error}"
        return ""


class ReplicationBroken(Exception):
    """A replica has stopped with an error. The message includes the server's error text."""


def _has_modern_syntax(server: Server) -> bool:
    """Return whether the server's statements and columns say SOURCE and REPLICA, rather than MASTER and SLAVE."""
    return server.flavor is Flavor.MYSQL and not server.binaries.release.is_mysql_5


def replicate(replica: Server, upstream: Upstream, start: FilePosition | None = None, *, options: str = "") -> None:
    """Point `replica` at `upstream` and start it: by GTID, or from a file and position when `start` is given.

    `options` is appended to the CHANGE statement (`, NAME = value`). A replica that already runs is stopped first.
    """
    mysql = replica.flavor is Flavor.MYSQL
    modern = _has_modern_syntax(replica)
    prefix = "SOURCE" if modern else "MASTER"
    settings = {
        f"{prefix}_HOST": f"'{upstream.host}'",
        f"{prefix}_PORT": str(upstream.port),
        f"{prefix}_USER": f"'{upstream.user}'",
        f"{prefix}_PASSWORD": f"'{upstream.password}'",
        f"{prefix}_CONNECT_RETRY": "1",
        f"{prefix}_HEARTBEAT_PERIOD": "2",
    }
    if modern:
        settings |= {"SOURCE_RETRY_COUNT": "86400", "GET_SOURCE_PUBLIC_KEY": "1"}
    elif not mysql:
        # MariaDB 11.4 and later would otherwise require TLS.
        settings |= {"MASTER_SSL_VERIFY_SERVER_CERT": "0"}
    if start is None:
        settings |= {f"{prefix}_AUTO_POSITION": "1"} if mysql else {"MASTER_USE_GTID": "slave_pos"}
    else:
        settings |= {f"{prefix}_AUTO_POSITION": "0"} if mysql else {"MASTER_USE_GTID": "no"}
        settings |= {f"{prefix}_LOG_FILE": f"'{start.file}'", f"{prefix}_LOG_POS": str(start.position)}
    change = "CHANGE REPLICATION SOURCE TO" if modern else "CHANGE MASTER TO"
    word = "REPLICA" if modern else "SLAVE"
    assignments = ", ".join(f"{name} = {value}" for name, value in settings.items())
    replica.sql(f"STOP {word}", f"{change} {assignments}{options}", f"START {word}")


def status(replica: Server) -> ReplicaStatus | None:
    """Return the status of the only replication channel, or None if the server is not a replica."""
    mysql = replica.flavor is Flavor.MYSQL
    modern = _has_modern_syntax(replica)
    # As bytes: if a MariaDB replica has binlog checksums and its source has none, it may show one in a file's name.
    rows = replica.table("SET character_set_results = binary", "SHOW REPLICA STATUS" if modern else "SHOW SLAVE STATUS")
    if not rows:
        return None
    row = {name: one.decode(errors="replace") if isinstance(one, bytes) else one for name, one in rows[0].items()}
    source, word = ("Source", "Replica") if modern else ("Master", "Slave")
    return ReplicaStatus(
        io_running=text(row[f"{word}_IO_Running"]),
        sql_running=text(row[f"{word}_SQL_Running"]),
        io_error=text(row["Last_IO_Error"]),
        sql_error=text(row["Last_SQL_Error"]),
        source_file=text(row[f"{source}_Log_File"]),
        read_position=int(text(row[f"Read_{source}_Log_Pos"])),
        executed_file=text(row[f"Relay_{source}_Log_File"]),
        executed_position=int(text(row[f"Exec_{source}_Log_Pos"])),
        gtids=text(row["Executed_Gtid_Set"]) if mysql else text(replica.value("SELECT @@GLOBAL.gtid_slave_pos")),
    )


def executed_gtids(source: Server) -> str:
    """Return a source's gtid_executed, or MariaDB's gtid_binlog_pos."""
    variable = "gtid_executed" if source.flavor is Flavor.MYSQL else "gtid_binlog_pos"
    return text(source.value(f"SELECT @@GLOBAL.{variable}")).replace("\n", "")


def caught_up(replica: Server, gtids: str) -> bool:
    """Return whether the replica has executed all of `gtids`, a result of `executed_gtids`."""
    if replica.flavor is Flavor.MYSQL:
        return replica.value(f"SELECT GTID_SUBSET('{gtids}', @@GLOBAL.gtid_executed)") == 1
    reached = _sequence_numbers(text(replica.value("SELECT @@GLOBAL.gtid_slave_pos")))
    return all(reached.get(domain, 0) >= number for domain, number in _sequence_numbers(gtids).items())


def _sequence_numbers(position: str) -> dict[str, int]:
    """Return the sequence number of each domain in a MariaDB position such as `0-1-5,2-1-9`."""
    parts = [gtid.split("-") for gtid in position.split(",") if gtid]
    return {domain: int(number) for domain, _, number in parts}


def has_gtids(server: Server) -> bool:
    """Return whether each new transaction on the server gets a GTID."""
    return server.flavor is Flavor.MARIADB or server.value("SELECT @@GLOBAL.gtid_mode") == "ON"


def wait_caught_up(source: Server, replica: Server, timeout: float = 120.0) -> None:
    """Wait until the replica has all that the source has written so far. Raises ReplicationBroken or Timeout."""
    target = executed_gtids(source)
    end = None if has_gtids(source) else source.sql("SHOW BINARY LOGS")[-1]

    def reached() -> bool:
        current = status(replica)
        if current is None:
            raise ReplicationBroken(f"{replica!r} is not a replica")
        if current.broken:
            raise ReplicationBroken(f"{replica!r}: {current.broken}")
        if end is not None:
            return (current.executed_file, current.executed_position) >= (text(end[0]), int(text(end[1])))
        return caught_up(replica, target)

    wait_until(
        reached, timeout, f"{replica!r} to execute {end or target}", interval=0.1, found=lambda: repr(status(replica))
    )
