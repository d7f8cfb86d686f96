"""Make a leader doubt that a candidate has all rows, and compare a candidate with the source."""

import os
from contextlib import closing

from support.commands import kingbus

from compatibility.observe import TIMEOUT, call
from compatibility.versions import Version, VersionedNode, released_environment
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import status, wait_caught_up
from kingbus_node.demo.waiting import wait_until


def cause_doubt(leader: VersionedNode, candidate: Server) -> None:
    """Let a MySQL candidate ignore replication errors until the leader has marked it. Only the mark remains."""
    start = leader.log.stat().st_size
    candidate.sql("SET GLOBAL replica_exec_mode = IDEMPOTENT")
    try:
        wait_marked(leader, candidate, start)
    finally:
        candidate.sql("SET GLOBAL replica_exec_mode = STRICT")


def wait_marked(leader: VersionedNode, candidate: Server, log_offset: int = 0) -> None:
    """Wait until the leader logs that it has stored a doubt. Status gives the cause already before that."""
    marked = f":{candidate.port} may lack rows".encode()
    wait_until(lambda: marked in leader.log.read_bytes()[log_offset:], TIMEOUT, "the mark", found=leader.log_tail)


def fail_at_a_lock(candidate: Server, table: str) -> None:
    """Start a MySQL candidate's stopped applier, and make it fail at its next change of `table`."""
    candidate.sql("SET GLOBAL innodb_lock_wait_timeout = 1, GLOBAL replica_transaction_retries = 0")
    with closing(candidate.connect()) as blocker:
        blocker.begin()
        blocker.query(f"SELECT * FROM {table} FOR SHARE")
        candidate.sql("START REPLICA SQL_THREAD")
        wait_until(lambda: status(candidate).sql_error, TIMEOUT, "the applier to fail")


def repeat_ddl(source: Server, candidate: Server, ddl: str) -> None:
    """Make a MariaDB candidate apply `ddl` twice, by killing it before it has stored its position."""
    wait_caught_up(source, candidate, TIMEOUT)
    with closing(candidate.connect()) as blocker:
        blocker.query("LOCK TABLES mysql.gtid_slave_pos READ")
        source.sql(ddl)
        logged = "SELECT @@gtid_binlog_pos"
        wait_until(lambda: candidate.value(logged) == source.value(logged), TIMEOUT, "the DDL")
        candidate.kill()
    candidate.start()
    candidate.sql("START REPLICA")


def wait_not_promotable(leader: VersionedNode, address: str, reason: str) -> None:
    """Wait until the leader gives `reason` for not promoting a candidate."""

    def reasons() -> str:
        candidates = call(leader, "GET", "/v1/source/primary")["candidates"]
        return str([one["reasons"] for one in candidates if one["server"] == address and not one["able"]])

    wait_until(lambda: reason in reasons(), TIMEOUT, f"the reason {reason!r}", interval=0.1, found=reasons)


def compare(node: VersionedNode, address: str) -> None:
    """Compare a candidate with the source and clear its mark, through `node` and with the CLI of its version."""
    login = node.directory / "my.cnf"
    login.write_text("[client]\nuser=root\n")
    access = "--defaults-file", login, "--token-file", node.directory / "token"
    environment = released_environment(node.release) if node.version is Version.OLD else dict(os.environ)
    kingbus(node, "replicas", "verify", address, "--clear-mark", *access, env=environment)
