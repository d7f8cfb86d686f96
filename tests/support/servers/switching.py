"""Manual source switches: promoting a replica, and resetting, purging or restoring a server as a DBA would.

A switch can leave a replica with a position that cannot be served: see `wait_replica_refused`.
"""

import shutil
from pathlib import Path

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool


def replica_keyword(server: Server) -> str:
    """Return REPLICA or SLAVE, whichever the server's statements use."""
    return "REPLICA" if server.flavor is Flavor.MYSQL and not server.binaries.release.is_mysql_5 else "SLAVE"


def start_candidate(chain: Chain) -> Server:
    """Start a replica of the chain's source."""
    replica = chain.pool.server(SOURCE[chain.source.flavor])
    replicate(replica, Upstream(chain.source.port))
    return replica


def promote(replica: Server) -> None:
    """Stop replication and remove its configuration."""
    replica.sql(f"STOP {replica_keyword(replica)}", f"RESET {replica_keyword(replica)} ALL")


def switch_to(chain: Chain, replica: Server) -> Chain:
    """Promote `replica` once it has caught up, switch the node to it, and return the new chain. Stop writes first."""
    wait_caught_up(chain.source, replica)
    promote(replica)
    chain.node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{replica.port}"]})
    return Chain(chain.pool, chain.workload.at(replica), chain.node)


def reset_binlogs(source: Server) -> None:
    """Restart the binlog numbering at 1, keeping the GTID state."""
    if source.flavor is Flavor.MYSQL:
        gtids = executed_gtids(source)
        source.sql("RESET BINARY LOGS AND GTIDS", f"SET GLOBAL gtid_purged = '{gtids}'")
    else:
        state = text(source.value("SELECT @@gtid_binlog_state"))
        source.sql("RESET MASTER", f"SET GLOBAL gtid_binlog_state = '{state}'")


def purge(server: Server, to: str = "") -> None:
    """Purge all files before `to`. Without `to`, rotate first and keep only the new file."""
    if not to:
        server.sql("FLUSH BINARY LOGS")
        to = server.binary_logs()[-1]

    def purged() -> bool:  # MariaDB briefly keeps files that its crash recovery would need
        server.sql(f"PURGE BINARY LOGS TO '{to}'")
        return server.binary_logs()[0] == to

    wait_until(purged, 60, f"all files before {to} to be purged")


def follow(server: Server, source: Server) -> None:
    """Make `server` a replica of `source`, which has all its transactions and may be its former replica.

    MariaDB does not count a server's own writes as replicated, and would otherwise fetch them again.
    """
    if server.flavor is Flavor.MARIADB:
        server.sql("STOP SLAVE", "SET GLOBAL gtid_slave_pos = @@GLOBAL.gtid_current_pos")
    replicate(server, Upstream(source.port))


def restart_receiver(replica: Server) -> None:
    """Make the replica reconnect from its current position."""
    replica.sql(f"STOP {replica_keyword(replica)} IO_THREAD", f"START {replica_keyword(replica)} IO_THREAD")


def snapshot(server: Server) -> Path:
    """Copy the data directory while the server is shut down, and return the copy."""
    server.stop()
    copy = server.directory / "snapshot"
    shutil.copytree(server.data, copy, symlinks=True)
    server.start()
    return copy


def restore(server: Server, copy: Path) -> None:
    """Restore the data directory from a snapshot, losing all later transactions."""
    server.kill()
    shutil.rmtree(server.data)
    copy.rename(server.data)
    server.start()


def caught_up_replica(source: Server, pool: Pool) -> Server:
    """Start a replica of `source` with a binlog of its own, and wait until it has caught up."""
    copy = pool.server(SOURCE[source.flavor])
    replicate(copy, Upstream(source.port))
    wait_caught_up(source, copy)
    return copy


def wait_replica_refused(replica: Server, naming: str = "") -> str:
    """Wait until the replica's receiver has stopped with error 1236, and return the error. It must contain `naming`."""

    def fatal_error() -> str:
        now = status(replica)
        return now.io_error if now is not None and now.io_running == "No" and "1236" in now.io_error else ""

    error = wait_until(fatal_error, 90, f"{replica!r} to be refused", found=lambda: str(status(replica)))
    assert naming in error
    return error
