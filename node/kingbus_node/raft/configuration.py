"""The cluster configuration: the members, their roles, and the quorum.

A ``Configuration`` is immutable. A membership change appends a new one to the log, and each node uses it as soon as it
has the entry, committed or not (4.1). Changes add or remove one voter at a time, so that any majority of the old
configuration overlaps any majority of the new one. ``Leadership._check_change`` explains the one exception.

A member is identified by its advertised address. On Kubernetes that is the pod's DNS name, which outlives its IP. The
member's *incarnation* identifies the data directory at that address: see ``incarnation``. An incarnation that has lost
its vote is *retired*: the log records it, and it never votes again.
"""

import enum
import struct
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from kingbus_node.raft.errors import ChangeRefusedError, ProtocolError

_VERSION = 3
_HEAD = struct.Struct("<BH")
_EXPECTED_VOTERS = struct.Struct("<H")  # since version 2
_RETIRED = struct.Struct("<H")  # since version 3
_NOT_RECORDED = (0,)  # release 0.1.0 did not record retired incarnations; it reads only version 1
_MEMBER = struct.Struct("<BhQHH")
_MAX_MEMBERS = 1000
MAX_RETIRED = 64
"""The number of most recently retired incarnations that a configuration keeps."""


class MemberRole(enum.IntEnum):
    VOTER = 1
    """Votes, and counts towards a commit."""
    LEARNER = 2
    """Receives the log, and neither votes nor counts (section 4.2.1)."""
    JOINING = 3
    """A learner that the leader makes a voter as soon as it has caught up."""


@dataclass(frozen=True, slots=True)
class Member:
    """One member of the cluster.

    :param address: ``host:port``; unique within the cluster
    :param priority: leadership moves to the reachable voter with the highest; a witness has a negative one
    :param incarnation: the incarnation that may vote at this address; 0 if none is recorded, as in release 0.1.0
    :param name: the node's display name; empty until it is known
    """

    address: str
    role: MemberRole = MemberRole.VOTER
    priority: int = 0
    incarnation: int = 0
    name: str = ""


@dataclass(frozen=True, slots=True)
class Configuration:
    """The members, sorted by address.

    :param expected_voters: the number of voters to wait for before reading from the source; 0 once it was reached
    :param retired: the incarnations of former voters, newest last. A 0 means that the list is incomplete
    """

    members: tuple[Member, ...] = ()
    expected_voters: int = 0
    retired: tuple[int, ...] = ()
    voters: tuple[str, ...] = field(init=False, repr=False, compare=False)
    """Addresses of the members that vote."""

    def __post_init__(self) -> None:
        voters = tuple(m.address for m in self.members if m.role is MemberRole.VOTER)
        object.__setattr__(self, "voters", voters)  # cached, because every message needs it
        if len(voters) >= self.expected_voters:
            object.__setattr__(self, "expected_voters", 0)  # permanently, so that the cluster may shrink later

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1

    def get(self, address: str) -> Member | None:
        return next((m for m in self.members if m.address == address), None)

    def is_voter(self, address: str) -> bool:
        member = self.get(address)
        return member is not None and member.role is MemberRole.VOTER

    def has_incarnation(self, address: str, incarnation: int) -> bool:
        """Return whether the member at `address` has this incarnation. An unknown incarnation (0) matches any."""
        member = self.get(address)
        return member is not None and (not incarnation or member.incarnation in (0, incarnation))

    def is_or_was_voter(self, address: str, incarnation: int) -> bool:
        """Return whether this incarnation is the voter at `address`, or is retired."""
        return incarnation in self.retired or (self.is_voter(address) and self.has_incarnation(address, incarnation))

    def majority_value(self, values: Sequence[float]) -> float:
        """Return the greatest value that a majority has reached, given one value per voter."""
        return sorted(values)[(len(values) - 1) // 2]

    def with_member(self, member: Member) -> Configuration:
        """Return a copy with `member` added, replacing any member at the same address."""
        others = [m for m in self.members if m.address != member.address]
        return replace(self, members=tuple(sorted([*others, member], key=lambda m: m.address)))

    def with_role(self, address: str, role: MemberRole, incarnation: int) -> Configuration:
        """Return a copy in which the member at `address` has this role and incarnation."""
        member = self.get(address)
        if member is None:
            raise ChangeRefusedError(f"{address} is not a member of the cluster")
        return self.with_member(replace(member, role=role, incarnation=incarnation))

    def without(self, address: str) -> Configuration:
        if self.get(address) is None:
            raise ChangeRefusedError(f"{address} is not a member of the cluster")
        rest = replace(self, members=tuple(m for m in self.members if m.address != address))
        if not rest.voters:
            raise ChangeRefusedError(f"cannot remove {address}: it is the last voter of the cluster")
        return rest

    def retiring_from(self, before: Configuration) -> Configuration:
        """Return this configuration as the successor of `before`, retiring the incarnations that lose their vote."""
        voting = {m.incarnation for m in self.members if m.role is MemberRole.VOTER}
        removed = [m.incarnation for m in before.members if m.role is MemberRole.VOTER and m.incarnation not in voting]
        retired = tuple(dict.fromkeys((*before.retired, *removed)))
        if len(retired) > MAX_RETIRED:
            retired = (0, *retired[1 - MAX_RETIRED :])
        return replace(self, retired=retired)

    def encode(self) -> bytes:
        """Encode the configuration, little-endian.

        Header: version u8, member count u16, expected voters u16 (from version 2), retired count u16 and incarnations
        u64 (from version 3). Each member: role u8, priority i16, incarnation u64, two lengths u16, address, name.
        """
        if self.retired == _NOT_RECORDED:
            out = [_HEAD.pack(2 if self.expected_voters else 1, len(self.members))]
            out += [_EXPECTED_VOTERS.pack(self.expected_voters)] if self.expected_voters else []
        else:
            out = [
                _HEAD.pack(3, len(self.members)),
                _EXPECTED_VOTERS.pack(self.expected_voters),
                _RETIRED.pack(len(self.retired)),
            ]
            out.append(struct.pack(f"<{len(self.retired)}Q", *self.retired))
        for m in self.members:
            address = m.address.encode()
            name = m.name.encode()
            out += (_MEMBER.pack(m.role, m.priority, m.incarnation, len(address), len(name)), address, name)
        return b"".join(out)

    @staticmethod
    def decode(data: bytes | memoryview) -> Configuration:
        """Decode the output of ``encode``. Raises ProtocolError if `data` is not a valid configuration."""
        data = bytes(data)
        try:
            version, count = _HEAD.unpack_from(data)
            if not 1 <= version <= _VERSION or count > _MAX_MEMBERS:
                raise ProtocolError(
                    f"unsupported Raft configuration: version {version} (at most {_VERSION}), {count} members"
                )
            at = _HEAD.size
            expected = 0
            retired = _NOT_RECORDED
            members = []
            if version > 1:
                (expected,) = _EXPECTED_VOTERS.unpack_from(data, at)
                at += _EXPECTED_VOTERS.size
            if version > 2:
                (retired_count,) = _RETIRED.unpack_from(data, at)
                retired = struct.unpack_from(f"<{retired_count}Q", data, at + _RETIRED.size)
                at += _RETIRED.size + 8 * retired_count
            for _ in range(count):
                role, priority, incarnation, first, second = _MEMBER.unpack_from(data, at)
                at += _MEMBER.size
                address, name = data[at : at + first], data[at + first : at + first + second]
                at += first + second
                if at > len(data):
                    raise ProtocolError("invalid Raft configuration: truncated in a member's address or name")
                members.append(Member(address.decode(), MemberRole(role), priority, incarnation, name.decode()))
        except (struct.error, UnicodeDecodeError, ValueError) as error:
            raise ProtocolError(f"invalid Raft configuration: {error}") from error
        if at != len(data):
            raise ProtocolError(f"invalid Raft configuration: {len(data) - at} trailing bytes")
        return Configuration(tuple(members), expected, retired)


EMPTY_CONFIGURATION = Configuration()
"""The configuration of a node that knows no cluster."""
