"""Draws the rounds of one cluster from a seed."""

from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from random import Random

from clients import followers
from clients.followers import By, Follower

from stress.switches import model_followers

ROUNDS_PER_SEED = 10
_READERS_PER_ROUND = 2
CLIENTS = {
    "model": model_followers.ModelFollower,
    "model-named": model_followers.NamedModelFollower,
    "model-registered": model_followers.RegisteredModelFollower,
    "python": followers.PythonFollower,
    "python-search": followers.SearchingPythonFollower,
    "mysqlbinlog": followers.MysqlbinlogFollower,
    "zongji": followers.ZongJiFollower,
    "go": followers.GoFollower,
    "java": followers.JavaFollower,
    "vitess": followers.VitessFollower,
    "flink": followers.FlinkFollower,
    "canal": followers.CanalFollower,
}
_COSTLY = (followers.FlinkFollower, followers.CanalFollower)


class Failover(StrEnum):
    """The cluster's `source.failover.mode`. With failover, it refuses a switch, and otherwise a promotion."""

    OFF = "off"
    MANUAL = "manual"
    AUTOMATIC = "automatic"


class Change(StrEnum):
    RESTART = "restart"
    CRASH = "kill -9 and restart"
    SWITCH = "switch"
    FLUSH_AND_SWITCH = "switch to a new file"
    SWITCH_AND_KILL = "switch with a killed leader"
    SWITCHOVER = "promotion"
    FAILOVER = "kill -9 and promotion"
    AUTOMATIC_FAILOVER = "kill -9 and automatic failover"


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
    """Several `changes` follow each other without a write between them.

    With `absences`, some readers catch up, lose their connections, and get new ones only after the changes.
    """

    changes: list[Change]
    lag: Lag
    absences: bool
    readers: list[ReaderDraw]

    def __str__(self):
        return f"{', then '.join(self.changes)}; {self.lag}" + ("; readers are absent" if self.absences else "")


@dataclass(frozen=True)
class Plan:
    """One cluster and its rounds. With `compresses`, the servers have `binlog_transaction_compression` on."""

    seed: int
    release: str
    failover: Failover
    compresses: bool
    rounds: list[Round]


_CHANGE_WEIGHTS = {
    Failover.OFF: {
        Change.RESTART: 2,
        Change.CRASH: 2,
        Change.SWITCH: 2,
        Change.FLUSH_AND_SWITCH: 1,
        Change.SWITCH_AND_KILL: 3,
    },
    Failover.MANUAL: {Change.RESTART: 1, Change.CRASH: 1, Change.SWITCHOVER: 4, Change.FAILOVER: 2},
    Failover.AUTOMATIC: {Change.SWITCHOVER: 1, Change.AUTOMATIC_FAILOVER: 2},  # a restart might cause a failover
}
_FAILOVER_BY_SEED = (Failover.OFF, Failover.AUTOMATIC, Failover.OFF, Failover.MANUAL, Failover.OFF)
_SEEDS_PER_COMPRESSION = 4


def draw_plan(seed, release, clients, count=ROUNDS_PER_SEED):
    """Return the seed's cluster and its first `count` rounds, with readers from these classes."""
    random = Random(seed)
    failover = _FAILOVER_BY_SEED[seed % len(_FAILOVER_BY_SEED)]
    # A reader may start anywhere in the history, so one compressed transaction rules a client out for all rounds.
    decompressing = [client for client in clients if client.reads_compressed]
    can_compress = release.startswith(("mysql-8", "mysql-9")) and bool(decompressing)
    compresses = can_compress and (seed + 1) % _SEEDS_PER_COMPRESSION == 0
    rounds = [_draw_round(random, failover) for _ in range(ROUNDS_PER_SEED)]
    _draw_readers(random, seed, rounds, decompressing if compresses else clients)
    return Plan(seed, release, failover, compresses, rounds[:count])


def _draw_readers(random, seed, rounds, clients):
    cheap = [client for client in clients if client not in _COSTLY]
    costly = [client for client in clients if client in _COSTLY]
    if costly:
        client = costly[seed // 2 % len(costly)]  # they take turns
        random.choice(rounds[1:]).readers.append(ReaderDraw(client, By.TIME, random.choice(list(Moment))))
    for client in cheap:
        rounds[0].readers.append(ReaderDraw(client, random.choice(client.starts), Moment.BEFORE, stays=True))
    for drawn in rounds:
        for client in random.sample(cheap, min(_READERS_PER_ROUND, len(cheap))):
            drawn.readers.append(ReaderDraw(client, random.choice(client.starts), random.choice(list(Moment))))


def _draw_round(random, failover):
    weights = _CHANGE_WEIGHTS[failover]
    # With failover, commits wait for the cluster, so it cannot lag as a whole.
    lags = list(Lag) if failover is Failover.OFF else [Lag.NONE, Lag.NONE, Lag.FOLLOWER]
    count = 2 if random.random() < 0.15 else 1
    changes = random.choices(list(weights), list(weights.values()), k=count)
    if Change.SWITCH_AND_KILL in changes:
        lags.remove(Lag.FOLLOWER)  # one node alone has no quorum
    lag = random.choice(lags)
    return Round(changes, lag, absences=lag is Lag.NONE and random.random() < 0.7, readers=[])
