"""One seed: a protected source, a few faults that overlap, and the return of writes."""

import logging
import re
import traceback
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from random import Random
from unittest.mock import patch

from kingbus_node.dbserver import external_source
from kingbus_node.failover.external import end_of_writes, external_watch
from kingbus_node.failover.switching import rejoin
from kingbus_node.healing import comparer, healer

from . import dba, faults, regions
from .checks import NOTICED_WITHIN, ViolationError
from .network import has_commits_after
from .node import Comparison, Rewind
from .world import World

_ADVICE_ROUNDS = 12


@dataclass(frozen=True)
class Result:
    seed: int
    violation: str | None
    history: list[str]
    switches: int  # changes of the source

    def __str__(self):
        replay = f'replay it with: make soak-failover ARGS="--seed {self.seed}"'
        return "\n".join([*self.history, f"seed {self.seed}: {self.violation or 'no violation'}", replay])


def run_seed(seed):
    """Every fifth seed has two regions."""
    random = Random(seed)
    if seed % 5 == 4:
        east = regions.East(random, random.choice(("mysql", "mariadb")))
        violation = run_world(east, regions.change_roles, must_recover=False)
        return Result(seed, violation, east.history, sum(one.metadata.settings.switches for one in (east, east.other)))
    config = faults.draw_configuration(random, random.choice((2, 3)))
    world = World(random, random.choice(("mysql", "mariadb")), config)
    return Result(seed, run_world(world), world.history, world.raft.state.metadata.settings.switches)


def run_world(world, script=None, *, must_recover=True):
    """Return the violation, if there is one. `script` is called with the world, in place of random faults."""
    world.note(f"{world.dialect.product}, {faults.describe(world.config)}")
    with (
        _noting_logs(world),
        patch.object(healer, "RewindProcess", Rewind),
        patch.object(comparer, "ComparisonProcess", Comparison),
        patch.object(external_source, "read_behaviour", lambda session: session.ask(session.server.behaviour)),
        patch.object(end_of_writes, "has_commits_after", has_commits_after),
        patch.object(external_watch, "has_commits_after", has_commits_after),
        patch.object(rejoin, "plaintext_password", lambda *_: "secret"),
    ):
        try:
            world.scheduler.run(partial(_Scenario(world).run, script, must_recover), world.checks.after_step)
        except ViolationError as error:
            return str(error)
    return None


@contextmanager
def _noting_logs(world):
    """Put the nodes' logs into the history. An exception that a thread has only logged fails the seed."""

    recent = []

    def handle(record):
        if world.scheduler.process is not world.scheduler.outside:
            if record.exc_info:
                raise ViolationError("".join(traceback.format_exception(record.exc_info[1])))
            text = record.getMessage()
            if (shape := re.sub(r"for \d+ s", "", text)) not in recent:  # a lasting problem is logged every second
                world.note(text)
            recent[:] = [shape]

    logger, handler = logging.getLogger("kingbus_node"), logging.Handler()
    handler.handle, level = handle, logger.level
    logger.setLevel(logging.INFO)
    try:
        with patch.multiple(logger, handlers=[handler], propagate=False):
            yield
    finally:
        logger.setLevel(level)


class _Scenario:
    def __init__(self, world):
        self._world, self._scheduler, self._random = world, world.scheduler, world.random
        self._threads = []
        self._calls_left, self._next_fault = 0, None
        world.on_change, world.network.on_request = self._count_call, self._on_request
        world.network.on_statement = world.checks.on_statement

    def _on_request(self, session):
        self._world.checks.on_request(session)
        self._count_call()

    def _count_call(self):
        """Faults are timed in calls, so most of them strike while the leader is busy."""
        self._calls_left -= 1
        if self._calls_left <= 0:
            self._strike()

    def _strike(self):
        if (fault := self._next_fault) is not None:
            self._next_fault = None
            self._threads.append(self._scheduler.spawn(partial(fault, self._world), self._scheduler.outside))

    def _wait(self, condition, seconds):
        end = self._scheduler.now + seconds
        while not self._scheduler.wait_until(condition, 0.5):
            self._world.checks.check_status()
            if self._scheduler.now > end:
                return False
        return True

    def run(self, script, must_recover):
        self._set_up()
        if script is None:
            self._inject_faults()
        else:
            script(self._world)
        if must_recover:
            self._recover()

    def _set_up(self):
        world = self._world
        world.start()
        if not self._wait(world.is_ready, 10):
            raise ViolationError(f"the cluster does not become ready: {dba.read_status(world)}")
        world.checks.is_armed = True
        del world.history[1:]
        world.note(f"{world.source.name} is the source, and node1 leads")
        world.start_application()
        self._scheduler.sleep(self._random.random())

    def _inject_faults(self):
        world, random = self._world, self._random
        self._scheduler.stall_rate = random.choice((0, 0, 0.01, 0.04))
        world.network.trouble_rate = random.choice((0, 0, 0.05, 0.2))
        for fault in [random.choice(faults.CAUSES), *random.choices(faults.FAULTS, k=random.randint(1, 4))]:
            self._next_fault = fault
            self._wait(lambda: self._next_fault is None, 2)
            self._strike()
            self._calls_left = random.randint(1, random.choice((5, 30, 80)))
        self._wait(lambda: all(thread.dead for thread in self._threads), 600)
        self._scheduler.stall_rate = world.network.trouble_rate = 0
        for server in world.servers:
            if server.blocks_logins and server is not world.source:
                world.note(f"a DBA kills and starts {server.name}, which lets nobody log in")
                server.crash()
                server.start()
        world.disturb("the faults have ended")

    def _recover(self):
        world, ended_at = self._world, self._scheduler.now

        def has_recovered():
            return world.written_at > ended_at and world.raft.state.metadata.promotion is None

        for _ in range(_ADVICE_ROUNDS):
            if self._wait(has_recovered, NOTICED_WITHIN):
                break
            dba.follow_advice(world)
        else:
            raise ViolationError(f"writes do not return. Status says: {dba.read_status(world)}")
        world.note("the application writes again")
        if self._random.random() < 0.1:  # stay for the checks that need a calm cluster
            self._wait(lambda: False, NOTICED_WITHIN)
