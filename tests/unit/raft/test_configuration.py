"""The Raft membership configuration as stored in the log, and its list of retired voter incarnations."""

import struct

from kingbus_node.raft.configuration import MAX_RETIRED, Configuration, Member, MemberRole

THREE = Configuration(tuple(Member(f"n{number}:1", incarnation=number) for number in (1, 2, 3)))


def test_removed_voter_incarnation_is_recorded_as_retired() -> None:
    smaller = THREE.without("n3:1").retiring_from(THREE)
    replaced = smaller.with_role("n2:1", MemberRole.JOINING, 0).retiring_from(smaller)
    assert Configuration.decode(replaced.encode()).retired == (3, 2)
    assert replaced.is_or_was_voter("n3:1", 3)
    assert not replaced.is_or_was_voter("n3:1", 4)


def test_removed_non_voter_is_not_recorded_as_retired() -> None:
    """Otherwise a diverged copy of the cluster could retire incarnations that are voters in the original."""
    joining = THREE.with_member(Member("n4:1", MemberRole.JOINING, incarnation=4))
    assert joining.without("n4:1").retiring_from(joining).retired == ()


def test_retired_list_is_capped_and_zero_marks_overflow() -> None:
    cluster = THREE
    for number in range(4, 4 + MAX_RETIRED + 10):
        after = cluster.with_role("n3:1", MemberRole.VOTER, number)
        cluster = after.retiring_from(cluster)
    assert len(cluster.retired) == MAX_RETIRED
    assert cluster.retired[0] == 0
    assert cluster.retired[-1] == 2 + MAX_RETIRED + 10


def test_release_0_1_0_encoding_round_trips() -> None:
    """Release 0.1.0 has no retired list, and cannot read a newer format during a rolling upgrade."""
    old = struct.pack("<BHBhQHH", 1, 1, MemberRole.VOTER, 5, 7, 4, 2) + b"n1:1" + b"n1"
    read = Configuration.decode(old)
    assert read.retired == (0,)
    assert read.encode() == old
