"""Another server takes the source's place: made of a replica, as people do it."""

from __future__ import annotations

import shutil
from pathlib import Path

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import Upstream, executed, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from support.servers.chain import SOURCE, Chain


def word(server: Server) -> str:
    """What the server's statements call a replica."""
    return "REPLICA" if server.flavor is Flavor.MYSQL and not server.binaries.release.is_mysql_5 else "SLAVE"


def successor(chain: Chain) -> Server:
    """A new replica of the chain's source."""
    replica = chain.pool.server(SOURCE[chain.source.flavor])
    replicate(replica, Upstream(chain.source.port))
    return replica


def promote(replica: Server) -> None:
    """It is nobody's replica any more."""
    replica.sql(f"STOP {word(replica)}", f"RESET {word(replica)} ALL")


def switched(chain: Chain, replica: Server) -> Chain:
    """The chain with that replica of its source as the source, once it has everything. Nobody may write meanwhile."""
    wait_caught_up(chain.source, replica)
    promote(replica)
    chain.node.order("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{replica.port}"]})
    return Chain(chain.pool, chain.workload.at(replica), chain.node)


def begin_binlogs_anew(source: Server) -> None:
    """From number 1, with all GTIDs put back."""
    if source.flavor is Flavor.MYSQL:
        held = executed(source)
        source.sql("RESET BINARY LOGS AND GTIDS", f"SET GLOBAL gtid_purged = '{held}'")
    else:
        state = text(source.value("SELECT @@gtid_binlog_state"))
        source.sql("RESET MASTER", f"SET GLOBAL gtid_binlog_state = '{state}'")


def purge(server: Server, to: str = "") -> None:
    """Purge all files before `to`; without it, all but a new last one."""
    if not to:
        server.sql("FLUSH BINARY LOGS")
        to = server.binary_logs()[-1]

    def purged() -> bool:  # MariaDB keeps files for a while that its recovery would need
        server.sql(f"PURGE BINARY LOGS TO '{to}'")
        return server.binary_logs()[0] == to

    wait_until(purged, 60, f"all files before {to} to be purged")


def follow(server: Server, source: Server) -> None:
    """The server becomes a replica of `source`, which has everything that the server has, and may have been one of its.

    MariaDB does not count what a server wrote itself as replicated, and would fetch it again.
    """
    if server.flavor is Flavor.MARIADB:
        server.sql("STOP SLAVE", "SET GLOBAL gtid_slave_pos = @@GLOBAL.gtid_current_pos")
    replicate(server, Upstream(source.port))


def restart_receiver(replica: Server) -> None:
    """The replica connects anew: it asks for what comes next from where it stands."""
    replica.sql(f"STOP {word(replica)} IO_THREAD", f"START {word(replica)} IO_THREAD")


def snapshot(server: Server) -> Path:
    """A copy of its disk, made while it is shut down."""
    server.stop()
    copy = server.folder / "snapshot"
    shutil.copytree(server.data, copy, symlinks=True)
    server.start()
    return copy


def restore(server: Server, copy: Path) -> None:
    """Its disk goes back to what it was, whatever it has told others since."""
    server.kill()
    shutil.rmtree(server.data)
    copy.rename(server.data)
    server.start()
