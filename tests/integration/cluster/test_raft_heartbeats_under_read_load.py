"""Many readers, including a stalled one, do not delay the leader's heartbeats, because serve processes handle them and
not the core. `make bench-heartbeats` measures this with 500 readers.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest
from bench.heartbeats import ObservedLeader, readers
from support.testbeds.fixtures import Pool

READERS = 80
SECONDS = 16.0
ELECTION_TIMEOUT = 8.0
"""Half of this exceeds any stall of a busy machine. Eight heartbeats are sent per timeout."""


@pytest.fixture
def stage(pool: Pool, tmp_path: Path) -> Iterator[ObservedLeader]:
    """Start a leader with a sizeable log, and an observer of its heartbeats."""
    stage = ObservedLeader(pool, tmp_path, 24, election_timeout=ELECTION_TIMEOUT)
    yield stage
    stage.close()


@pytest.mark.timeout(600)
@pytest.mark.long
def test_readers_do_not_load_core_or_delay_heartbeats(stage: ObservedLeader) -> None:
    """The core, which sends the heartbeats, uses little of the CPU time that serving takes.

    A tight bound on heartbeat delay would only measure how busy the machine is.
    """
    with readers(stage.node.port, READERS, greedy=True):
        before = stage.processor_seconds()
        late = stage.observer.measure(SECONDS)
        core, serving = (now - then for now, then in zip(stage.processor_seconds(), before, strict=True))
    assert serving > 0.5, "hardly anything was served: this says nothing"
    assert core < serving / 4, f"the core took {core:.2f} s, the serve processes {serving:.2f} s"
    assert late.quantile(1.0) < ELECTION_TIMEOUT / 2, f"an election is near: {late}"
