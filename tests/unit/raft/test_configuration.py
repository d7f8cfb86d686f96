"""The members of a cluster as the log keeps them, and the disks that have lost their vote."""

from __future__ import annotations

import struct

from kingbus_node.raft.configuration import MAX_RETIRED, Configuration, Member, MemberRole

THREE = Configuration(tuple(Member(f"n{number}:1", incarnation=number) for number in (1, 2, 3)))


def test_a_disk_that_loses_its_vote_stays_in_the_log() -> None:
    smaller = THREE.without("n3:1").retiring_from(THREE)
    replaced = smaller.with_role("n2:1", MemberRole.JOINING, 0).retiring_from(smaller)
    assert Configuration.decode(replaced.encode()).retired == (3, 2)
    assert replaced.is_or_was_voter("n3:1", 3)
    assert not replaced.is_or_was_voter("n3:1", 4)


def test_a_disk_that_never_had_a_vote_loses_none() -> None:
    """A second history could say that of disks which vote in the first one."""
    joining = THREE.with_member(Member("n4:1", MemberRole.JOINING, incarnation=4))
    assert joining.without("n4:1").retiring_from(joining).retired == ()


def test_only_so_many_are_kept_and_a_zero_says_that_there_were_more() -> None:
    cluster = THREE
    for number in range(4, 4 + MAX_RETIRED + 10):
        after = cluster.with_role("n3:1", MemberRole.VOTER, number)
        cluster = after.retiring_from(cluster)
    assert len(cluster.retired) == MAX_RETIRED
    assert cluster.retired[0] == 0
    assert cluster.retired[-1] == 2 + MAX_RETIRED + 10


def test_what_release_0_1_0_wrote_is_read_and_written_as_it_was() -> None:
    """It kept no account of disks, and reads nothing newer while a cluster is upgraded."""
    old = struct.pack("<BHBhQHH", 1, 1, MemberRole.VOTER, 5, 7, 4, 2) + b"n1:1" + b"n1"
    read = Configuration.decode(old)
    assert read.retired == (0,)
    assert read.encode() == old
