"""A node: the product's `FailoverController` and `Healer`, with stand-ins for `Cluster`, `Log` and `Connections`."""

import math
from contextlib import closing

from kingbus_node.api.failover import RejoinState
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.cluster.rpc import RpcError
from kingbus_node.config.live import LiveConfig
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.failover.controller import FailoverController
from kingbus_node.failover.nodes import INFO_SERVE
from kingbus_node.failover.rejoin_decisions import RejoinDecision
from kingbus_node.healing.comparer import ComparisonProcess
from kingbus_node.healing.comparison_calls import Compared, NotCompared
from kingbus_node.healing.healer import Healer
from kingbus_node.healing.rewind_process import RewindProcess
from kingbus_node.ingest.switch import SourceSwitcher
from kingbus_node.raft.errors import NotLeaderError
from kingbus_node.util.addresses import Address

from .network import Session, WatchSession
from .reader import Reader
from .scheduler import Process


class Node:
    role = "voter"

    def __init__(self, world, name):
        self.world, self.name, self.address, self.process = world, name, name, Process(name)
        self.state, self.term, self.contact = world.raft.state, None, -math.inf
        self.current_at = -math.inf  # when it last had every committed entry
        self.live, self.membership = LiveConfig(world.config), self
        self._handlers, self._members = {}, (None, ())
        self._reader = Reader(self)
        switcher = SourceSwitcher(self.live, self, self, self._reader, list)
        self.controller = FailoverController(self.live, self, self, self._reader, switcher, list, dict, self)
        self._threads = self.controller.thread, Healer(self.controller.topology, self.controller.doubts, self).thread
        for thread in self._threads:
            world.scheduler.spawn(thread.start, self.process)
        world.scheduler.spawn(self.controller.source_watch.start, self.process)

    @property
    def is_running(self):
        return not (self.process.is_dead or self.process.is_paused)

    def set_term(self, term):
        if self.term is not None:
            self.term.ended = True
            self.term.changed.notify_all()
        self.term = term
        self._reader.stop()
        self._reader.resume()
        for thread in self._threads:
            thread.set_term(term)

    def _peer(self, name):
        return next(node for node in self.world.nodes if node.name == name)

    def _reaches(self, other):
        return other.is_running and self.world.network.is_open(self.name, other.name)

    # As `Cluster`

    is_voter = True

    def leader_term(self):
        if self.term is None:
            raise NotLeaderError(None)
        return self.term

    def members(self):
        if self._members[0] != self.world.disturbances:
            members = [
                MemberStatus(node.name, node.name, node.role, False, 0, node is self, self._reaches(node))
                for node in self.world.nodes
            ]
            self._members = self.world.disturbances, members
        return self._members[1]

    def info_of(self, name):
        return {INFO_SERVE: str(Address(name, 3306))}

    def ignore_priorities(self, names):
        """Only note them: all nodes have one priority."""
        self.ignored_priorities = names

    def transfer(self, name, _deadline):
        self.world.raft.transfer(self, self._peer(name))

    # As `Connections`

    def as_admin(self, endpoint, *_):
        return self.world.network.connect_admin(self.name, endpoint)

    def as_reader(self, endpoint, _settings, timeout):
        return closing(Session(self.world.network, self.name, self.world.network.servers[endpoint], timeout))

    def as_watcher(self, endpoint, _settings, _identity):
        return closing(WatchSession(self.world.network, self.name, self.world.network.servers[endpoint]))

    def answer_nodes(self, _cluster, kind, handler):
        self._handlers[kind] = handler

    def call_node(self, _cluster, member, kind, request, timeout):
        peer, scheduler, answers = self._peer(member.name), self.world.scheduler, []
        scheduler.spawn(lambda: answers.append(peer._handlers[kind](request)), peer.process)
        if not scheduler.wait_until(lambda: answers and self._reaches(peer), timeout):
            raise RpcError(f"{peer.name} did not respond in time")
        return answers[0]


def rewind(world, connection, confirm):
    """Model the job that removes a server's errant transactions. `confirm` raises if the leader objects."""
    session, server = connection.queries, connection.queries.server

    def remove_errant():
        server.committed = [one for one in server.binlog if one in world.raft.transactions]
        server.waiting, server.has_semi_sync, server.is_read_only = [], False, True
        server.channel, server.is_unfinished = None, False
        world.note(f"{server.name} is rewound")

    def mark():
        confirm()
        server.is_unfinished = server.is_fenced = server.mode_changed = True
        server.clients = []

    session.ask(mark)
    world.scheduler.sleep(0.3)
    confirm()
    session.ask(remove_errant)


class Comparison(ComparisonProcess):
    """The leader's side is the product's. Only the child process is a model."""

    def _run_process(self, _name, _module, task):
        try:
            with self._topology.connect(task.server) as connection:
                session = connection.queries
                source = session.network.servers[task.source]
                session.network.scheduler.sleep(0.1)
                is_equal = session.ask(lambda: {*session.server.skipped} == {*source.skipped})
        except ServerError as error:
            self.finish(NotCompared(str(error)))
        else:
            differing = set() if is_equal else {"shop.orders"} - {*task.admin.failover.accept_differences}
            self.finish(Compared(sorted(differing), is_whole=not task.tables))


class Rewind(RewindProcess):
    """The leader's side is the product's. Only the child process is a model."""

    def run(self):
        with self._topology.connect(self._server) as connection:
            server = connection.queries.server
            if server.has_lost_disk:
                return RejoinDecision(RejoinState.REFUSED, "it is empty")
            rewind(self._node.world, connection, lambda: self.check(server.identity))
        self.rejoin(provisioning=False)
        return None
