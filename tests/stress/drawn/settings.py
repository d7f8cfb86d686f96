"""The settings that a seed can draw, and the start of a test bed that has them."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from support.failover.administrator import start_from_directory
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, FailoverEnv
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.managed.status import MARIADB_START_WITH_SEMI_SYNC
from kingbus_node.dbserver.parallel_apply import THREADS, WORKERS
from kingbus_node.demo.servers.instance import Options
from kingbus_node.demo.servers.managed import NEW_CLUSTER_WAITS, PARALLEL_APPLY
from kingbus_node.demo.servers.releases import RELEASES

_NEXT_RELEASE = {MYSQL_8_0: MYSQL, MYSQL: "mysql-9.7", MARIADB: "mariadb-11.8"}


class Setting(NamedTuple):
    """The share of the clusters that have a setting, and its server options. None: that flavour does not have it."""

    share: float
    mysql: Options | None
    mariadb: Options | None

    def options(self, release: str) -> Options | None:
        return self.mysql if RELEASES[release].flavor is Flavor.MYSQL else self.mariadb


def _on_both(share: float, options: Options) -> Setting:
    return Setting(share, options, options)


_TIMEOUTS = ("wait", "interactive", "lock-wait", "innodb-lock-wait", "net-read", "net-write")
_BASE = Setting(
    1,
    {"performance-schema": "ON", "sync-binlog": 1},
    {"performance-schema": "ON", "sync-binlog": 1, "slave-net-timeout": 10},  # as `source prepare` asks
)
SETTINGS: Mapping[str, Setting] = {
    # The community builds of MySQL 8 have no thread pool.
    "thread-pool": Setting(0.3, None, {"thread-handling": "pool-of-threads", "thread-pool-size": 2}),
    "small-buffer-pool": _on_both(0.3, {"innodb-buffer-pool-size": "8M"}),
    "no-performance-schema": _on_both(0.5, {"performance-schema": "OFF"}),
    "compression": Setting(
        0.3, {"binlog-transaction-compression": "ON"}, {"log-bin-compress": "ON", "log-bin-compress-min-len": 10}
    ),
    # MariaDB's default, with which temporary tables are in the binlog. MySQL leaves them out in this format too.
    "mixed-format": Setting(0.5, None, {"binlog-format": "MIXED"}),
    "starts-with-semi-sync": Setting(0.5, None, {}),
    "short-timeouts": _on_both(0.3, {f"{name}-timeout": 5 for name in _TIMEOUTS}),
    "serial-apply": Setting(0.25, {WORKERS: 1}, {THREADS: 0}),
    "unordered-commits": Setting(0.2, {"replica-preserve-commit-order": "OFF"}, None),
    "mixed-versions": _on_both(0.15, {}),
    "three-servers": _on_both(0.3, {}),
    "automatic-failover": _on_both(0.8, {}),
    "automatic-rewind": _on_both(0.6, {}),
}


def available(release: str) -> list[str]:
    names = [name for name, setting in SETTINGS.items() if setting.options(release) is not None]
    return [name for name in names if name != "mixed-versions" or release in _NEXT_RELEASE]


def start(pool: Pool, release: str, names: Collection[str]) -> FailoverEnv:
    """Start a test bed with these `SETTINGS`. With mixed versions, its last server is of the next release."""
    options = {**_BASE.options(release), **PARALLEL_APPLY[RELEASES[release].flavor]}
    for name in names:
        options |= SETTINGS[name].options(release)
    directory, archive = pool.directory / "cluster", pool.directory / "archive"
    archive.mkdir()

    def start_cluster(source, size, sections):  # a busy machine must not cause leader changes that were not drawn
        return start_from_directory(pool, directory, source, size, {**sections, "raft": {"election_timeout": "2s"}})

    testbed = FailoverEnv.start(
        pool,
        release,
        directory,
        servers=3 if "three-servers" in names else 2,
        last_release=_NEXT_RELEASE[release] if "mixed-versions" in names else release,
        mode="automatic" if "automatic-failover" in names else "manual",
        rejoin="rewind" if "automatic-rewind" in names else "clean",
        options=options,
        failover={**NEW_CLUSTER_WAITS, "stalled_after": "5s" if "short-timeouts" in names else "10s"},
        archive={"url": archive.as_uri()},
        serve={"workers": 1},
        start_cluster=start_cluster,
        shows_crashes=True,
    )
    if "starts-with-semi-sync" in names:  # once the nodes run, as `source prepare` says
        for server in testbed.servers:
            server.options |= MARIADB_START_WITH_SEMI_SYNC
    return testbed
