"""Decides whether a dump may start from a member of a group, whose failover leads the reader to other members."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kingbus_node.dbserver.errors import Cause, Refused
from kingbus_node.dbserver.galera import gtid_problem
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.errors import Diverged, MemberNotReady
from kingbus_node.store.metadata import StoredSource
from kingbus_node.util.addresses import Address

CATCH_UP_SECONDS: Final = 20.0


def refuse_unequal_gtids(endpoint: Address, info: SourceInfo, followed: StoredSource) -> None:
    """Refuse a Galera member that lacks the settings for equal GTIDs, unless the cluster follows it already."""
    if (problem := gtid_problem([info.group])) and followed.key != info.identity:
        raise Refused(f"the source at {endpoint} {problem}")


def avoid_former_member(info: SourceInfo, followed: StoredSource, *, has_other_endpoints: bool) -> None:
    """Raise MemberNotReady for a server that is out of its group, unless there is no better one to wait for."""
    if info.has_left_group and (has_other_endpoints or followed.key not in ("", info.identity)):
        raise MemberNotReady(
            "it answers, but is not online in its group. Waiting for it to join, or for another member"
        )


class CatchUpAllowance:
    """Gives the next member time to apply what the last one had sent already, before it counts as diverged."""

    def __init__(self) -> None:
        self._behind_since: float | None = None

    @contextmanager
    def granted_to(self, info: SourceInfo) -> Iterator[None]:
        """Raise MemberNotReady in place of Diverged, for as long as members may be merely behind the log."""
        try:
            yield
        except Diverged as error:
            if info.group is None or error.known_cause is not Cause.TRANSACTIONS_MISSING:
                raise
            if self._behind_since is None:
                self._behind_since = time.monotonic()
            if time.monotonic() - self._behind_since > CATCH_UP_SECONDS:
                raise
            raise MemberNotReady(f"waiting for this member of {info.group.kind} to catch up with the log") from error
        self._behind_since = None
