"""The cluster follows a real replication group or Galera cluster while the member that it reads is killed."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from support.jobs.archives import wait_gtids_archived
from support.servers.groups import GaleraCluster, ReplicationGroup
from support.testbeds.followed_group import FollowedGroup

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until

GROUPS = {
    "multi-primary": partial(ReplicationGroup.start, multi_primary=True),
    "galera-own-ids": GaleraCluster,
    "galera-shared-id": partial(GaleraCluster, shared_server_id=True),
    "single-primary": ReplicationGroup.start,
    "multi-primary-8.0": partial(ReplicationGroup.start, release="mysql-8.0", multi_primary=True),
    "galera-11.8": partial(GaleraCluster, release="mariadb-11.8", shared_server_id=True),
}
# A round is mostly a wait for the group's timeouts, so several groups run side by side.
SIDE_BY_SIDE = [
    pytest.param(("multi-primary", "galera-own-ids", "galera-shared-id"), 3, id="short"),
    pytest.param(("multi-primary", "galera-own-ids", "galera-shared-id"), 10, id="default", marks=pytest.mark.long),
    pytest.param(("single-primary", "multi-primary-8.0", "galera-11.8"), 10, id="others", marks=pytest.mark.long),
]


def next_writable(followed: FollowedGroup):
    """Return the writable member that comes next after the one that is read, or None."""
    members, writable = list(followed.group.members), followed.group.writable()
    at = members.index(followed.member)
    return next((member for member in members[at + 1 :] + members[:at] if member in writable), None)


def copy_under_writes(followed: FollowedGroup) -> Server:
    """Take a backup and add a replica, from members that log in another order than the one that is read."""
    with followed.selling():
        followed.wait_until_read(followed.member)
        followed.back_up(followed.group.members[1])
        return followed.add_replica(followed.group.members[2])


def kill_repeatedly(followed: FollowedGroup, kills: int) -> None:
    with followed.selling():
        for _ in range(kills):
            killed = followed.member
            killed.kill()
            followed.move_to(wait_until(lambda: next_writable(followed), 120, "a writable member"))
            followed.group.rejoin(killed)
            followed.wait_until_read(followed.member)


def assert_copies_equal_group(followed: FollowedGroup, replica: Server) -> None:
    members, read = followed.group.members, followed.member
    wait_until(lambda: len(set(map(executed_gtids, members))) == 1, 120, "the members to apply all")
    wait_gtids_archived(read, followed.node)
    wait_caught_up(read, replica)

    assert read.value("SELECT COUNT(DISTINCT till) FROM shop.orders") > 1
    for server in (replica, followed.restore(), *members):
        assert differences(read, server) == []
    served = Counter(followed.served_gtids())
    assert len(served) > read.value("SELECT COUNT(*) FROM shop.orders")
    assert [gtid for gtid, count in served.items() if count > 1] == []
    assert [line for line in followed.node.log.read_text().splitlines() if " ERROR " in line] == []


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(("kinds", "kills"), SIDE_BY_SIDE)
def test_replica_and_restore_equal_group_after_kills_of_the_read_member(pool, kinds, kills):
    with ThreadPoolExecutor(len(kinds)) as threads:
        groups = list(threads.map(lambda kind: GROUPS[kind](pool), kinds))
        followed = [FollowedGroup(pool, group) for group in groups]

        def survive(one: FollowedGroup) -> None:
            replica = copy_under_writes(one)
            kill_repeatedly(one, kills)
            assert_copies_equal_group(one, replica)

        list(threads.map(survive, followed))
