"""What a seed draws, and which combinations are left out."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from stress.drawn.faults import FAULTS
from stress.drawn.settings import SETTINGS, available
from stress.drawn.work import WORK

SEEDS_PER_CLUSTER = 10
"""This many consecutive seeds draw the same settings, because a cluster's start costs more than a round."""


class Draw(NamedTuple):
    seed: int
    settings: tuple[str, ...]
    work: tuple[str, ...]
    fault: str

    def __str__(self) -> str:
        return f"{self.fault} during {', '.join(self.work)}; settings: {', '.join(self.settings) or 'plain'}"


def draw(seed: int, release: str) -> Draw:
    cluster = seed // SEEDS_PER_CLUSTER
    settings = [name for name in available(release) if Random(f"{name} {cluster}").random() < SETTINGS[name].share]
    rng = Random(f"work {seed}")
    work = rng.sample(list(WORK), rng.randint(1, 3))
    (fault,) = Random(f"fault {seed}").choices(list(FAULTS), [fault.weight for fault in FAULTS.values()])
    return Draw(seed, tuple(settings), tuple(name for name in WORK if name in work), fault)


def known_fault(drawn: Draw) -> str:
    """Return the documented limit of Kingbus for which a combination is left out, or ''."""
    if "accounts" in drawn.work and drawn.fault == "cut-off":
        return "an account change while all sessions of the cluster are reset"
    return ""
