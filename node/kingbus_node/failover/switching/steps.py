"""The steps of a promotion, of a takeover and of a hand-over. A real run and a dry run both take them from here."""

from collections.abc import Sequence
from enum import Enum
from typing import Final

from kingbus_node.api.failover import Step


class Stage(Enum):
    """A step: its text, the server that it concerns (old, new or none), and whether only a switchover has it."""

    CHECK = "check {new}", "new", False
    CATCH_UP = "wait for {new} to catch up", "new", True
    READ_ONLY = "make {old} read-only", "old", True
    CONFIRM = "confirm that {old} takes no writes", None, True
    DRAIN = "wait for its last transactions to reach the cluster", None, True
    APPLY = "wait for {new} to apply the whole log", "new", False
    PREPARE = "stop replication and enable semi-sync on {new}", "new", False
    SWITCH = "switch the cluster to {new}", None, False
    RESET = "reset replication on {new}", "new", False
    CONNECT = "wait for the cluster to connect with semi-sync", None, False
    WRITABLE = "make {new} writable", "new", False
    REJOIN = "make {old} a replica of the cluster", "old", True
    FOLLOW = "make the cluster a standby of {new}", None, False

    def __init__(self, text: str, server: str | None, switchover_only: bool) -> None:
        self._text = text
        self._server = server
        self.switchover_only = switchover_only

    def step(self, old: object, new: object, seconds: float | None = None, statements: Sequence[str] = ()) -> Step:
        """Describe this step in a promotion that replaces the server `old` with `new`."""
        names = {"old": str(old), "new": str(new)}
        server = None if self._server is None else names[self._server]
        return Step(self._text.format(**names), seconds, server, statements)


_STOP_WRITES: Final = (Stage.READ_ONLY, Stage.DRAIN)
_NEW_SOURCE: Final = (Stage.APPLY, Stage.PREPARE, Stage.SWITCH, Stage.RESET, Stage.CONNECT, Stage.WRITABLE)

PROMOTION_STAGES: Final = (Stage.CHECK, Stage.CATCH_UP, *_STOP_WRITES, *_NEW_SOURCE, Stage.REJOIN)
TAKEOVER_STAGES: Final = (Stage.CHECK, Stage.CONFIRM, Stage.DRAIN, *_NEW_SOURCE)
"""A standby cannot change its old source."""
HAND_OVER_STAGES: Final = (*_STOP_WRITES, Stage.FOLLOW)
