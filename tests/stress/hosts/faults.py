"""The faults in one site. Each returns once the application writes again; the run then ends cuts and boots hosts."""

import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

import pymysql

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.markers import PROVISION_LOCK
from stress.hosts.databases import ADMINISTRATOR, APPLICATION, DATA, TABLE, connect
from stress.hosts.machines import Host
from stress.hosts.rounds import Round
from stress.hosts.testbed import documented

AFTER, STALLED_AFTER, HOST_DOWN_AFTER = 10, 30, 2.5
"""These settings of source.failover in a new cluster, in seconds."""
_CRASH_LOOP = 3
_OUTAGE = 12
"""The seconds that a fault lasts if nothing is to repair it: more than `AFTER`, and than status may stay healthy."""


def _disk_hangs(this: Round) -> None:
    with this.source.disk.hung():
        this.wait_failover()


def _disk_fills(this: Round) -> None:
    """The binlog is the first file that cannot grow, so commits wait."""
    this.source.sql("BEGIN", f"INSERT INTO {TABLE} VALUES (0, REPEAT('x', 8000000))", "ROLLBACK")  # leaves free pages
    with this.source.disk.full():
        this.wait_failover()
    _heal_after_full_disk(this)


def _tablespace_fills(this: Round) -> None:
    """The table is the first file that cannot grow, so statements fail and no commit waits."""
    source = this.source
    binlog = source.sql("SHOW BINARY LOGS")[-1][0]
    source.host.run(f"fallocate --keep-size --length 256M {DATA}/{binlog}")
    with closing(connect(source.host.address, APPLICATION)) as connection, source.disk.full():
        with suppress(pymysql.OperationalError):
            while True:
                this.application.insert(connection, size=7000)
        this.wait_failover()
    _heal_after_full_disk(this)


def _heal_after_full_disk(this: Round) -> None:
    """A server that gives up a binlog write may end, fail to start on the full disk, or be impossible to rewind."""
    this.source.host.run(f"systemctl reset-failed; systemctl start {this.source.unit}")
    rebuild, now = f"kingbus source rejoin {this.source.name} --rebuild --from {this.candidate.name}", time.monotonic()

    def advises_rebuild() -> bool:
        return any(rebuild in sample.text for sample in this.monitor.latest(now))

    this.wait(lambda: advises_rebuild() or this.is_healthy(now), "a rewind or its refusal")
    if advises_rebuild():
        this.testbed.log(f"  as status advises: {rebuild}")
        this.testbed.dba(f"{rebuild} --yes")


def _source_keeps_crashing(this: Round) -> None:
    for _ in range(_CRASH_LOOP):
        this.source.crash()
        this.wait_commit()
        time.sleep(3)
        if this.has_failed_over():
            return
    this.wait_failover()


def _leader_is_cut_from_source(this: Round) -> None:
    this.testbed.cut([this.leader], [this.source.host])
    this.wait_commit()


def _nodes_are_cut_from_source(this: Round) -> None:
    this.testbed.cut(this.testbed.nodes, [this.source.host])
    this.wait_failover()


def _source_stays_down(this: Round) -> None:
    """The server is killed and not restarted, so its host refuses connections."""
    source = this.source
    source.kill()
    this.wait_failover()
    source.host.run(f"systemctl start {source.unit}")


def _source_is_stopped(this: Round) -> None:
    source = this.source
    source.host.run(f"systemctl stop {source.unit}")
    this.wait_failover()
    source.host.run(f"systemctl start {source.unit}")


def _source_reboots(this: Round, *, has_hook: bool, with_leader: bool) -> None:
    """systemd shuts the host down in order. Without the hook, Kingbus must wait for its return.

    The third such return in ten minutes is a crash loop, and ends in a switchover.
    """
    source = this.source
    drop_in = f"/etc/systemd/system/{source.unit}.d/kingbus-drain.conf"
    if not has_hook:
        source.host.run(f"rm {drop_in}; systemctl daemon-reload")
    if source.host in this.testbed.nodes:
        this.move_leader_to(this.rng.choice([one for one in this.testbed.nodes if (one is source.host) == with_leader]))
        assert (this.leader is source.host) == with_leader, f"the leadership has moved on to {this.leader.name}"
    with ThreadPoolExecutor() as threads:
        list(threads.map(Host.shut_down, {source.host, this.leader} if with_leader else {source.host}))
    if has_hook:
        this.wait_failover()
    else:
        time.sleep(_OUTAGE)
        assert not this.has_failed_over(), "a source that has shut down without a drain was replaced"
    this.testbed.boot()
    this.wait_healthy()

    def is_named() -> bool:
        return f"kingbus source install-hook {source.name}" in this.testbed.dba("kingbus status || true").stdout

    if not has_hook:
        this.wait(is_named, "status to name the server without the hook")
        this.testbed.dba(f"kingbus source install-hook {source.name}")
    this.wait(lambda: not is_named(), "the hook to announce itself")


def _reboot(outcome: Outcome, limit: float, *, has_hook: bool, with_leader: bool) -> Fault:
    return Fault(partial(_source_reboots, has_hook=has_hook, with_leader=with_leader), outcome, limit)


def _source_goes_silent(this: Round) -> None:
    this.source.host.power_off()
    this.wait_failover()


def _source_and_leader_go_silent(this: Round) -> None:
    this.testbed.cut([this.source.host, this.leader], this.testbed.hosts.values())
    this.wait_failover()


def _leader_leaves_a_dump(this: Round) -> None:
    """The leader goes silent while it is sent more than a socket holds. Its dump must not prevent the next failover."""
    with closing(connect(this.source.host.address, APPLICATION)) as connection:
        this.testbed.cut([this.leader], this.testbed.hosts.values())
        this.application.insert(connection, size=500_000)
    time.sleep(_OUTAGE)
    _source_goes_silent(this)


def _leader_leaves_a_lock(this: Round) -> None:
    """The leader goes silent while it rewinds the former source. The next one must finish that."""
    testbed, former = this.testbed, this.source
    testbed.cut(testbed.nodes, [former.host])
    time.sleep(1)  # for errant transactions
    _source_goes_silent(this)
    former.host.boot()
    former.host.run(f"systemctl start {former.unit}")  # waits for it
    leader = testbed.leader()
    with closing(connect(former.host.address, ADMINISTRATOR)) as connection:
        testbed.heal()
        is_locked = f"SELECT 1 FROM DUAL WHERE IS_USED_LOCK('{PROVISION_LOCK}')"
        this.wait(lambda: connection.query(is_locked), "the rewind's lock", interval=0.02)
        leader.power_off()
    survivor = next(node for node in testbed.nodes if node is not leader)

    def is_candidate() -> bool:
        view = testbed.ask(survivor, "/v1/source/primary") or {}
        return any(server["able"] for server in view.get("candidates", ()))

    this.wait(is_candidate, f"the next leader to rewind {former.name}", interval=1)


def _reader_blocks_candidate(this: Round) -> None:
    with closing(connect(this.candidate.host.address, APPLICATION)) as reader:
        reader.query(f"LOCK TABLES {TABLE} READ")
        this.wait_commit()
        _source_goes_silent(this)


def _source_returns_empty(this: Round) -> None:
    """An empty server takes the source's address. As in a new pod, its first start sets up the application."""
    with ThreadPoolExecutor() as threads:
        failover = threads.submit(this.wait_failover)
        this.source.lose_data()
        this.source.create_application()
        failover.result()
    strays = this.source.sql(f"SELECT id FROM {TABLE}")
    assert not strays, f"HAProxy has sent {len(strays)} commits to the empty server"
    if this.testbed.flavor is Flavor.MARIADB:
        # `candidates add` refuses a former source's id, and cannot change it there
        this.source.add_options(f"[mysqld]\nserver_id = {int(time.time())}\n")
    this.source.lose_data()
    this.testbed.dba_with_restarts(f"kingbus candidates add {this.source.name}")


def _follower_goes_silent(this: Round) -> None:
    this.testbed.cut([this.follower], this.testbed.hosts.values())
    time.sleep(_OUTAGE)


def _passwords_rotate(this: Round) -> None:
    for command in ("passwords rotate", "passwords discard"):
        this.testbed.dba(documented("docs/tasks/change-a-password.md", command))


def _quorum_is_lost(this: Round) -> None:
    testbed = this.testbed
    testbed.cut(testbed.nodes, testbed.nodes)
    time.sleep(_OUTAGE)
    setting = "rpl_semi_sync_source_enabled" if testbed.flavor is Flavor.MYSQL else "rpl_semi_sync_master_enabled"
    this.source.host.run("mysql", stdin=documented("docs/tasks/take-writes-without-the-cluster.md", setting))
    this.wait_commit()


class Outcome(Enum):
    UNNOTICED = auto()  # the source stays, and so does every session
    SOURCE_STAYS = auto()
    EITHER = auto()  # the source may stay or be replaced
    FAILOVER = auto()
    LIMITED_FAILOVER = auto()  # Kingbus makes only two of these, until a source has taken commits for a minute


class Fault(NamedTuple):
    """`limit`: the seconds for which writes may stop.

    `has_short_wait`: that limit relies on ``host_down_after``, which does not apply on probation.
    """

    inject: Callable[[Round], None]
    outcome: Outcome
    limit: float
    has_short_wait: bool = False


FAULTS: Mapping[str, Fault] = {
    "disk-hung": Fault(_disk_hangs, Outcome.LIMITED_FAILOVER, STALLED_AFTER + 6),
    "disk-full": Fault(_disk_fills, Outcome.LIMITED_FAILOVER, STALLED_AFTER + 6),
    "tablespace-full": Fault(_tablespace_fills, Outcome.LIMITED_FAILOVER, STALLED_AFTER + 6),
    "crash-loop": Fault(_source_keeps_crashing, Outcome.LIMITED_FAILOVER, AFTER + 6),
    "leader-cut": Fault(_leader_is_cut_from_source, Outcome.SOURCE_STAYS, 15),
    "nodes-cut": Fault(_nodes_are_cut_from_source, Outcome.FAILOVER, HOST_DOWN_AFTER + 6, has_short_wait=True),
    "source-killed": Fault(_source_stays_down, Outcome.FAILOVER, AFTER + 3),
    "stopped": Fault(_source_is_stopped, Outcome.FAILOVER, 1.5),
    "rebooted": _reboot(Outcome.FAILOVER, 3, has_hook=True, with_leader=False),
    "rebooted-with-leader": _reboot(Outcome.FAILOVER, 6, has_hook=True, with_leader=True),
    "undrained": _reboot(Outcome.LIMITED_FAILOVER, _OUTAGE + 45, has_hook=False, with_leader=False),
    "undrained-with-leader": _reboot(Outcome.LIMITED_FAILOVER, _OUTAGE + 45, has_hook=False, with_leader=True),
    "source-silent": Fault(_source_goes_silent, Outcome.FAILOVER, HOST_DOWN_AFTER + 3, has_short_wait=True),
    "source-and-leader-silent": Fault(
        _source_and_leader_go_silent, Outcome.FAILOVER, HOST_DOWN_AFTER + 6, has_short_wait=True
    ),
    "dead-dump": Fault(_leader_leaves_a_dump, Outcome.FAILOVER, HOST_DOWN_AFTER + 6, has_short_wait=True),
    "dead-lock": Fault(_leader_leaves_a_lock, Outcome.FAILOVER, HOST_DOWN_AFTER + 6, has_short_wait=True),
    "blocked-applier": Fault(_reader_blocks_candidate, Outcome.FAILOVER, HOST_DOWN_AFTER + 10, has_short_wait=True),
    "empty-server": Fault(_source_returns_empty, Outcome.FAILOVER, AFTER + 6),
    "follower-silent": Fault(_follower_goes_silent, Outcome.UNNOTICED, 3),
    "rotation": Fault(_passwords_rotate, Outcome.UNNOTICED, 3),
    "quorum-lost": Fault(_quorum_is_lost, Outcome.SOURCE_STAYS, _OUTAGE + 5),
}
REBOOTS: Mapping[str, Fault] = {name: one for name, one in FAULTS.items() if name.startswith(("rebooted", "undrained"))}
"""The faults for hosts that a node and a database server share."""
