"""Draws the rounds of one cluster from a seed."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from random import Random

from clients import followers
from clients.followers import By, Follower

ROUNDS_PER_SEED = 10
_READERS_PER_ROUND = 2
CLIENTS = {
    "python": followers.PythonFollower,
    "python-search": followers.SearchingPythonFollower,
    "mysqlbinlog": followers.MysqlbinlogFollower,
    "zongji": followers.ZongJiFollower,
    "go": followers.GoFollower,
    "java": followers.JavaFollower,
    "flink": followers.FlinkFollower,
    "canal": followers.CanalFollower,
}
_COSTLY = (followers.FlinkFollower, followers.CanalFollower)


class Change(StrEnum):
    RESTART = "restart"
    CRASH = "kill -9 and restart"
    SWITCH = "switch"
    SWITCH_AND_KILL = "switch with a killed leader"
    SWITCHOVER = "promotion"
    FAILOVER = "kill -9 and promotion"


class Lag(StrEnum):
    NONE = "no lag"
    FOLLOWER = "a follower lags"
    CLUSTER = "the cluster lags"


class Moment(Enum):
    """When a reader connects, relative to its round's change."""

    BEFORE = auto()
    AFTER = auto()


@dataclass(frozen=True)
class ReaderDraw:
    """A reader. One that `stays` reads until the cluster's last round, and any other until the end of its own."""

    client: type[Follower]
    by: By
    moment: Moment
    stays: bool = False


@dataclass(frozen=True)
class Round:
    """Several `changes` follow each other without a write between them."""

    changes: list[Change]
    lag: Lag
    readers: list[ReaderDraw]

    def __str__(self):
        return f"{', then '.join(self.changes)}; {self.lag}"


def has_failover(seed):
    """Return whether the seed's cluster has failover on. It then refuses a switch, and otherwise a promotion."""
    return seed % 2 == 1


def draw_rounds(seed, clients):
    """Return the seed's rounds, with readers from these classes."""
    random = Random(seed)
    rounds = [_draw_round(random, has_failover(seed)) for _ in range(ROUNDS_PER_SEED)]
    cheap = [client for client in clients if client not in _COSTLY]
    costly = [client for client in clients if client in _COSTLY]
    if costly:
        client = costly[seed // 2 % len(costly)]  # they take turns, each with failover off and then on
        random.choice(rounds[1:]).readers.append(ReaderDraw(client, By.TIME, random.choice(list(Moment))))
    for client in cheap:
        rounds[0].readers.append(ReaderDraw(client, random.choice(client.starts), Moment.BEFORE, stays=True))
    for drawn in rounds:
        for client in random.sample(cheap, min(_READERS_PER_ROUND, len(cheap))):
            drawn.readers.append(ReaderDraw(client, random.choice(client.starts), random.choice(list(Moment))))
    return rounds


def _draw_round(random, failover):
    if failover:
        weights = {Change.RESTART: 1, Change.CRASH: 1, Change.SWITCHOVER: 4, Change.FAILOVER: 2}
        lags = [Lag.NONE, Lag.NONE, Lag.FOLLOWER]  # commits wait for the cluster, so it cannot lag as a whole
    else:
        weights = {Change.RESTART: 2, Change.CRASH: 2, Change.SWITCH: 3, Change.SWITCH_AND_KILL: 3}
        lags = list(Lag)
    count = 2 if random.random() < 0.15 else 1
    changes = random.choices(list(weights), list(weights.values()), k=count)
    if Change.SWITCH_AND_KILL in changes:
        lags.remove(Lag.FOLLOWER)  # one node alone has no quorum
    return Round(changes, random.choice(lags), [])
