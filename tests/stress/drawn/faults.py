"""The faults and planned changes that a seed can draw. Each is a context, at whose end all processes run again."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from enum import Enum, auto
from typing import NamedTuple

from support.failover.faults import hold_commits

from stress.drawn.work import Scene
from stress.unattended import UNATTENDED


class Source(Enum):
    """What a fault means for the source. It is all that the checks know about the fault."""

    HEALTHY = auto()
    MAY_MOVE = auto()
    LOST = auto()


class Fault(NamedTuple):
    inject: Callable[[Scene], AbstractContextManager[None]]
    source: Source
    weight: int = 1


def _outage(name: str) -> Callable[[Scene], AbstractContextManager[None]]:
    @contextmanager
    def inject(scene: Scene) -> Iterator[None]:
        with UNATTENDED[name].outage(scene.testbed, scene.source, scene.rng):
            yield
        scene.source.start()
        scene.testbed.heal()

    return inject


@contextmanager
def _none(scene: Scene) -> Iterator[None]:
    scene.let_status_notice()  # the work alone could cause a failover
    yield


@contextmanager
def _switchover(scene: Scene) -> Iterator[None]:
    if scene.dba.run(f"source promote {scene.testbed.name(scene.candidate())}").returncode:
        scene.testbed.wait_no_promotion()
    yield


@contextmanager
def _drained_and_restarted(scene: Scene) -> Iterator[None]:
    done = scene.dba.run(f"source drain {scene.testbed.name(scene.source)}")
    assert done.returncode == 0, f"the source could not be drained: {done.stderr}"
    scene.source.stop()
    scene.source.start()
    yield


@contextmanager
def _killed_and_back(scene: Scene) -> Iterator[None]:
    scene.source.kill()
    scene.source.start()
    yield


@contextmanager
def _cut_off(scene: Scene) -> Iterator[None]:
    hold_commits(scene.testbed, scene.source, scene.rng)
    yield
    scene.testbed.heal()


@contextmanager
def _candidate_killed(scene: Scene) -> Iterator[None]:
    (candidate := scene.candidate()).kill()
    yield
    candidate.start()


@contextmanager
def _follower_killed(scene: Scene) -> Iterator[None]:
    cluster = scene.testbed.cluster
    (node := scene.rng.choice(cluster.followers(cluster.wait_leader()))).kill()
    yield
    node.start()


@contextmanager
def _leader_killed(scene: Scene) -> Iterator[None]:
    (node := scene.testbed.cluster.wait_leader()).kill()
    yield
    node.start()


@contextmanager
def _leader_restarted(scene: Scene) -> Iterator[None]:
    (node := scene.testbed.cluster.wait_leader()).stop()
    node.start()
    yield


FAULTS: Mapping[str, Fault] = {
    "none": Fault(_none, Source.HEALTHY),
    "candidate-killed": Fault(_candidate_killed, Source.HEALTHY),
    "follower-killed": Fault(_follower_killed, Source.HEALTHY),
    "leader-killed": Fault(_leader_killed, Source.HEALTHY),
    "leader-restarted": Fault(_leader_restarted, Source.HEALTHY),
    "switchover": Fault(_switchover, Source.MAY_MOVE, weight=4),
    "drained-and-restarted": Fault(_drained_and_restarted, Source.MAY_MOVE),
    "killed-and-back": Fault(_killed_and_back, Source.MAY_MOVE),
    "cut-off": Fault(_cut_off, Source.LOST),
    "frozen": Fault(_outage("frozen"), Source.LOST),
    "killed": Fault(_outage("killed"), Source.LOST),
    "killed-while-connected": Fault(_outage("killed-while-connected"), Source.LOST),
    "killed-with-the-leader": Fault(_outage("killed-with-the-leader"), Source.LOST),
}
