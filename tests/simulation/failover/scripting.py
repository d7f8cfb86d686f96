"""Runs a test as a thread of the simulator, under all of its checks. It begins once db1 is a protected source."""

import inspect
from contextlib import nullcontext
from functools import partial, wraps
from random import Random

import pytest

from kingbus_node.dbserver.errors import QueryError
from kingbus_node.util.threads import in_thread

from .dba import run_command
from .scenario import run_world
from .world import World, configuration

BOTH = None
NOTICED = 1.8
"""Seconds in which the leader polls each server, and acts on that."""


def simulated(flavor="mysql", *, servers=2, mode="manual", rejoin="manual", world=None):
    """Pass a `Script`, or the subclass `world`, as a test's first argument. `flavor=BOTH` runs it on each flavour."""
    make_world = world or Script

    def decorate(test):
        @wraps(test)
        def run(**arguments):
            script = make_world(Random(0), arguments.pop("flavor", flavor), configuration(servers, mode, rejoin))
            try:
                with script.stand_ins():
                    violation = run_world(script, partial(test, **arguments), must_recover=False)
                assert violation is None, violation
                assert not script.triggers, "a trigger was not reached"
            finally:
                print("\n".join(script.history))

        parameters = list(inspect.signature(test).parameters.values())[1:]
        if flavor is BOTH:
            parameters.append(inspect.Parameter("flavor", inspect.Parameter.KEYWORD_ONLY))
        run.__signature__ = inspect.Signature(parameters)
        return run if flavor else pytest.mark.parametrize("flavor", ["mysql", "mariadb"])(run)

    return decorate


class Script(World):
    """A world without lag or account changes, and the steps that tests share."""

    def __init__(self, random, flavor, config):
        super().__init__(random, flavor, config)
        self.lags = dict.fromkeys(self.servers, 0)
        self.account_rate = 0
        self.db1 = self.servers[0]
        self.db2 = self.servers[1]

    def stand_ins(self):
        """Return the context that replaces further parts of the product with models."""
        return nullcontext()

    @property
    def controller(self):
        return self.leader.controller

    @property
    def metadata(self):
        return self.raft.state.metadata

    def sleep(self, seconds=NOTICED):
        self.scheduler.sleep(seconds)

    def wait(self, condition, seconds=10):
        assert self.scheduler.wait_until(condition, seconds)

    def run(self, command):
        assert run_command(self, command) == ""

    def refusal(self, command):
        return run_command(self, command)

    def begin(self, command):
        """Run a command in the background, and return the future of its error."""
        return in_thread("dba", partial(run_command, self, command))

    def at(self, stage, action):
        """Call `action` in the leader's thread, as a step of the promotion of db2 begins."""
        self.triggers[f"promotion: {stage.step(self.db1.address, self.db2.address).text}"] = action

    def has_noted(self, text):
        return any(text in line for line in self.history)

    def record(self, changes):
        self.controller.topology.record(self.leader.term, changes)

    def configure(self, **failover):
        """Change keys of source.failover on all nodes."""
        source = self.config.source
        source = source.model_copy(update={"failover": source.failover.model_copy(update=failover)})
        self.config = self.config.model_copy(update={"source": source})
        self.disturb(f"the configuration gets {failover}")
        for node in self.nodes:
            node.live.replace(self.config)

    def set_waits(self, **waits):
        """Set the waits of source.failover, and return once the nodes watch the source and no commit is waiting."""
        self.configure(**{"after": 10, "stalled_after": 30, "crashed_after": 1, **waits})
        self.leader._reader.resume()  # the real reader reconnects by itself, for the new heartbeat period
        self.sleep()
        self.wait(lambda: not self.db1.waiting)

    def seconds_until_replaced(self, former):
        started = self.scheduler.now
        self.wait(lambda: self.route not in (None, former), 60)
        return self.scheduler.now - started

    def change_leader(self):
        self.raft.transfer(self.leader, next(node for node in self.nodes if node is not self.leader))

    def cut(self, name, others):
        self.network.cuts.append(([name], [other.name for other in others]))
        self.disturb(f"{name} is cut off")

    def heal(self):
        self.network.cuts.clear()
        self.disturb("the network works again")

    def crash(self, server):
        server.crash()
        self.disturb(f"{server.name} crashes")

    def shut_down_undrained(self, server):
        """Return the commit that the shutdown has let succeed, and that the log lacks."""
        self.checks.begin_lapse(server).witnesses = list(self.nodes)
        client = self.write()
        last = client.commit
        server.shut_down()
        self.disturb(f"{server.name} shuts down without a drain")
        return last

    def assert_not_replaced(self, source):
        self.sleep(self.config.source.failover.stalled_after + 5)
        assert self.source is source

    def restart(self, server):
        self.crash(server)
        server.start()

    def write(self):
        """Begin a commit on the source, and return its client."""
        self.wait(lambda: not (self.source.is_fenced or self.source.is_read_only))
        client = self.source.log_in()
        assert self.source.write(client)
        return client

    def commit(self):
        client = self.write()
        self.wait(lambda: client.has_succeeded)

    def hold_back(self, server):
        """Leave a replica with a transaction that it does not apply."""
        self.lags[server] = 3600
        self.commit()

    def fail_over(self):
        """Replace db1, which comes back as a fenced server without errant transactions."""
        self.wait(lambda: not self.db1.waiting)
        self.crash(self.db1)
        self.run("source promote db2:3306")
        self.db1.start()
        self.sleep(2.5)


def fail_statements(server, part, code=1105):
    """Let the changes that contain `part` fail."""

    def fail(statement):
        if part in statement:
            raise QueryError(code, "the statement has failed")

    server.on_statement = fail


def text_of(lines):
    return "\n".join(map(str, lines))
