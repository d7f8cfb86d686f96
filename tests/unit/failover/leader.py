"""A leader without Raft or servers, for races that real ones cannot produce on demand.

Decisions are tested from the values in `observations`. This is for the order in which the leader reads and acts.
"""

import time
from dataclasses import dataclass, field
from types import SimpleNamespace

from unit.failover.observations import observation, with_failover

from kingbus_node.cluster.members import MemberStatus
from kingbus_node.config.live import LiveConfig
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.nodes import INFO_SERVE
from kingbus_node.failover.polling.connections import Connections
from kingbus_node.failover.topology import Topology
from kingbus_node.raft.errors import NotLeaderError


def member(name, *, role="voter", leader=False, reachable=True):
    return MemberStatus(name, name, role, joining=False, priority=0, leader=leader, reachable=reachable, contact=0.1)


@dataclass
class ScriptedServer:
    """An admin connection that answers with `status`, and lists the changes that it was asked for."""

    status: PolledServer | None = None
    changes: list[str] = field(default_factory=list)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        pass

    def poll(self, **_):
        return self.status

    def gtids(self):
        return self.status.gtids

    def upstream(self):
        return self.status.upstream

    def fence(self, _deadline):
        self.changes.append("fence")

    def stop_writes(self, _deadline):
        self.changes.append("stop writes")


class Leader(Topology):
    """A topology whose routine polls are given, and whose connections all lead to `server`."""

    def __init__(self, polls, **settings):
        seen = observation(polls, **settings)
        self.server, self.connect_error, self.reader = ScriptedServer(), None, seen.reader
        self.term = SimpleNamespace(check=lambda: None, barrier=lambda _deadline: None)
        self.members = [member("n3", leader=True), member("n1")]
        self.cluster = SimpleNamespace(
            members=lambda: self.members,
            info_of=lambda name: {INFO_SERVE: f"{name}:3306"},
            serve_streams=lambda *_, **__: None,
            contact=time.monotonic() + 3600,
        )
        self.ingest = SimpleNamespace(status=lambda: self.reader, metadata=SimpleNamespace(commit=self._commit))
        super().__init__(
            LiveConfig(seen.config),
            SimpleNamespace(state=seen.state),
            self.cluster,
            self.ingest,
            list,
            dict,
            Connections(),
        )
        self._monitor = SimpleNamespace(polls=seen.polls, poll_now=lambda _: None, update=lambda _: None)
        if seen.outage is not None:
            self.note_outage(seen.outage)

    def connect(self, _endpoint):
        if self.connect_error is not None:
            raise self.connect_error
        return self.server

    def configure(self, **failover):
        self._live.replace(with_failover(self.observe(), **failover).config)

    def end_term(self):
        def check():
            raise NotLeaderError(None)

        self.term.check = check

    def _commit(self, _term, make, _what):
        self.state.metadata |= make(self.state.metadata)
