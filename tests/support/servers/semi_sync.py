"""Sources whose semi-sync wait practically never times out."""

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options, Server
from kingbus_node.demo.waiting import wait_until

NEVER = 3_600_000  # the semi-sync timeout, in milliseconds

OPTIONS: dict[Flavor, Options] = {
    Flavor.MYSQL: {
        "plugin-load-add": "semisync_source.so",
        "loose-rpl-semi-sync-source-enabled": "ON",
        "loose-rpl-semi-sync-source-timeout": NEVER,
        "loose-rpl-semi-sync-source-wait-no-replica": "OFF",
    },
    Flavor.MARIADB: {
        "rpl-semi-sync-master-enabled": "ON",
        "rpl-semi-sync-master-timeout": NEVER,
        "rpl-semi-sync-master-wait-no-slave": "OFF",
        "rpl-semi-sync-master-wait-point": "AFTER_SYNC",
    },
}
"""Commits wait only once a replica has connected; see `wait_without_replicas`."""


def variable(source: Server, name: str) -> str:
    """Return a semi-sync status variable by the end of its name."""
    word = "source" if source.flavor is Flavor.MYSQL and not source.binaries.release.is_mysql_5 else "master"
    return str(source.sql(f"SHOW STATUS LIKE 'rpl_semi_sync_{word}_{name}'")[0][1])


def clients(source: Server) -> int:
    """Return the number of semi-sync replicas."""
    return int(variable(source, "clients"))


def wait_for_node(source: Server) -> None:
    """Wait until a replica has connected and caught up. Before that, MySQL commits without waiting."""
    wait_until(
        lambda: clients(source) == 1 and variable(source, "status") == "ON",
        120,
        "the node as semi-sync replica that has caught up",
        found=lambda: f"{clients(source)} replicas, semi-sync {variable(source, 'status')}",
    )


def wait_without_replicas(source: Server) -> None:
    """Make commits wait even while no replica is connected, until the source restarts."""
    word = "source_wait_no_replica" if source.flavor is Flavor.MYSQL else "master_wait_no_slave"
    source.sql(f"SET GLOBAL rpl_semi_sync_{word} = ON")
