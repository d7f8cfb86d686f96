"""With any rule switched off, the simulator must find a violation."""

import re
from pathlib import Path

import pytest
from support.paths import ROOT

import kingbus_node.raft
from kingbus_node.cluster import driver, leader_term
from kingbus_node.ingest import manager as leader
from kingbus_node.serve import read_lease

from .cases import CASES
from .checks import ViolationError
from .mutations import MUTATIONS, SAFETY, Mutation
from .seeded_run import SeededRun

DECISION = ROOT / "docs" / "decisions" / "0010-own-raft-core.md"
RAFT = Path(kingbus_node.raft.__file__).parent
_NAMED = re.compile(r"``(?P<mutation>[a-z-]+)``, (?:seed|case) (?P<story>[a-z0-9-]+)")


def run_mutation(mutation: Mutation) -> str | None:
    """Run the mutation's seed or case, and return the violation, if any."""
    try:
        if isinstance(mutation.trigger, int):
            SeededRun(mutation.trigger, mutation.rules).run()
        else:
            CASES[mutation.trigger](mutation.rules)
    except ViolationError as violation:
        return str(violation)
    return None


@pytest.mark.parametrize("name", MUTATIONS)
def test_simulator_detects_mutation(name: str) -> None:
    violation = run_mutation(MUTATIONS[name])
    assert violation is not None, (
        f"{MUTATIONS[name].trigger!r} no longer fails without the rule; find another seed with: "
        f"python -m tests.simulation --without {name} --stop"
    )
    assert violation.startswith(MUTATIONS[name].expected)


def test_rule_docstrings_name_their_failing_seed_or_case() -> None:
    named: dict[str, str] = {}
    for source in [
        Path(read_lease.__file__),
        Path(leader.__file__),
        Path(leader_term.__file__),
        Path(driver.__file__),
        *sorted(Path(kingbus_node.raft.__file__).parent.glob("*.py")),
    ]:
        text = " ".join(source.read_text().split())
        named |= {match["mutation"]: match["story"] for match in _NAMED.finditer(text)}
    assert named == {name: str(mutation.trigger) for name, mutation in MUTATIONS.items()}


def test_decision_record_lists_every_mutation() -> None:
    """Compare each row of the document's last table: the rule, the seed or case that fails, and what breaks."""

    def breaks(mutation: Mutation) -> str:
        others = [item for item in mutation.expected if item not in SAFETY]
        return ", ".join((["safety"] if set(SAFETY) <= set(mutation.expected) else []) + others)

    table = DECISION.read_text().partition("| rule switched off |")[2].splitlines()
    rows = [line for line in table[2:] if line.startswith("|")]
    assert rows == [f"| `{name}` | {item.trigger} | {breaks(item)} |" for name, item in MUTATIONS.items()]
