"""What a seed draws, and which combinations are left out."""

from collections.abc import Mapping
from random import Random
from typing import NamedTuple

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.releases import RELEASES
from stress.drawn.faults import FAULTS
from stress.drawn.risks import RISKS, SOURCE_CRASHES
from stress.drawn.settings import SETTINGS, available
from stress.drawn.work import WORK

SEEDS_PER_CLUSTER = 10
"""This many consecutive seeds draw the same settings, because a cluster's start costs more than a round."""


class Draw(NamedTuple):
    seed: int
    settings: tuple[str, ...]
    work: tuple[str, ...]
    fault: str
    risks: Mapping[str, str]  # the variant of each

    def without_risks(self) -> Draw:
        settings = tuple(name for name in self.settings if name != "mixed-format")
        return self._replace(settings=settings, risks={})

    def __str__(self) -> str:
        work = [*(f"{name}:{variant}" for name, variant in self.risks.items()), *self.work]
        return f"{self.fault} during {', '.join(work)}; settings: {', '.join(self.settings) or 'plain'}"


def draw(seed: int, release: str) -> Draw:
    cluster = seed // SEEDS_PER_CLUSTER
    settings = [name for name in available(release) if Random(f"{name} {cluster}").random() < SETTINGS[name].share]
    rng = Random(f"work {seed}")
    work = rng.sample(list(WORK), rng.randint(1, 3))
    (fault,) = Random(f"fault {seed}").choices(list(FAULTS), [fault.weight for fault in FAULTS.values()])
    return Draw(seed, tuple(settings), tuple(name for name in WORK if name in work), fault, _risks(seed, fault))


def _risks(seed: int, fault: str) -> dict[str, str]:
    risks = {}
    for name, risk in RISKS.items():
        rng = Random(f"risk {name} {seed}")
        if rng.random() < risk.share(fault):
            risks[name] = risk.variants[seed % len(risk.variants)]  # repeats less than a random choice
    return risks


def known_fault(drawn: Draw, release: str) -> str:
    """Return the documented limit of Kingbus for which a combination is left out, or ''."""
    if "accounts" in drawn.work and drawn.fault in ("cut-off", "frozen"):  # a source is cut off before it is frozen
        return "an account change while all sessions of the cluster are reset"
    is_lossy = drawn.risks.get("source-durability", "").startswith("flush")
    if is_lossy and drawn.fault in SOURCE_CRASHES and _disqualifies_candidate(drawn):
        return "a crash of a source that is not durable, while a candidate cannot be promoted"
    restarts = drawn.fault in (*SOURCE_CRASHES, "drained-and-restarted")
    is_open = RELEASES[release].flavor is Flavor.MARIADB and "starts-with-semi-sync" not in drawn.settings
    if restarts and is_open and drawn.risks.get("all-privileges") == "direct":
        return "an account with all privileges that writes directly to a MariaDB that restarts without semi-sync"
    return ""


def _disqualifies_candidate(drawn: Draw) -> bool:
    if drawn.risks.get("candidate-durability", "").endswith("-crash"):
        return True
    causes = {"skipped-transaction", "dump-import", "candidate-filter", "candidate-setting"}
    return not causes.isdisjoint([*drawn.risks, *drawn.work])
