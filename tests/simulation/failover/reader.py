"""A model of the source reader: it copies the named source's binlog to the log, and acknowledges what is committed."""

import math
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

from kingbus_node.cluster.metadata import MetadataWriter
from kingbus_node.dbserver.errors import Cause, Disconnected, Refused, ServerError
from kingbus_node.raft.errors import NotLeaderError
from kingbus_node.source.reader import HEARTBEAT
from kingbus_node.source.settings import first_endpoint
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.store.entry import Entry, Kind, Meta
from kingbus_node.store.metadata import Metadata, StoredSource

from .network import Session

_RETRY = 0.3


def stored_source(server, state):
    identity, inherited = server.identity, str(state.executed) if server.dialect.is_mariadb else ""
    source = StoredSource(identity=identity.key, server_id=identity.server_id, since_file=1, inherited=inherited)
    return Metadata.source.to(replace(source, clusters=server.variables.get("kingbus_clusters", "")))


def lacks_log(world, server):
    return bool(world.raft.transactions.keys() - server.binlog)


def _record(term, changes):
    term.wait_committed(term.propose([Entry(Kind.STATE, meta=Meta(json=changes))]), math.inf)


class Reader:
    """Stands for `IngestManager`. Every node is taken to have a reserve session at the source."""

    def __init__(self, node):
        self._node, self._world, self._scheduler = node, node.world, node.world.scheduler
        self.metadata = MetadataWriter(node)
        self.reserve = SimpleNamespace(is_answered=lambda _: self._world.network.is_heard(node.name, self._source()))
        self._run, self._transactions = None, 0
        self.stop()

    def _source(self):
        return self._world.network.servers[first_endpoint(self._node.live.current, self._node.state.metadata)]

    def _report(self, state, server, **fields):
        self._status = SourceStatus(state, server.address, transactions=self._transactions, **fields)

    def status(self):
        self._scheduler.preempt()  # `Topology.observe` calls this between its other reads
        return self._status

    def stop(self):
        self._run = None
        self._report(SourceState.STOPPED, self._source())

    def pause(self, term, timeout):
        if not term.ended:
            self.stop()
        term.barrier(self._scheduler.now + timeout)
        return True

    def resume(self):
        if (term := self._node.term) is not None:
            run = self._run = object()
            self._report(SourceState.CONNECTING, self._source())
            self._scheduler.spawn(lambda: self._read(term, run), self._node.process)

    def switch_source(self, switch, term, _timeout):
        server = self._world.network.servers[switch.endpoint]
        if switch.reset_log:
            self._world.reset_log(server)
        try:
            self._connect(server)
        except ServerError as error:
            return str(error)
        changes = Metadata.settings.to(switch.settings) | stored_source(server, self._node.state) | switch.changes
        _record(term, changes)
        self.resume()
        return None

    def _connect(self, server):
        session = Session(self._world.network, self._node.name, server, is_standby=True)
        if server not in self._world.servers and server.channel is not None:
            raise Refused("it is a replica of this cluster")
        if lacks_log(self._world, server):
            if server.gtids().lacks(self._world.raft.state.executed):
                raise Refused("it lacks transactions that the log holds", known_cause=Cause.TRANSACTIONS_MISSING)
            raise Refused("it has reused GTIDs", known_cause=Cause.OTHER_HISTORY)
        return session

    def _read(self, term, run):
        with suppress(NotLeaderError):
            while self._run is run:
                term.barrier(math.inf)
                server = self._source()
                try:
                    self._dump(term, run, self._connect(server))
                except ServerError as error:
                    if self._run is run:
                        state = SourceState.REFUSED if isinstance(error, Refused) else SourceState.CONNECTING
                        self._report(state, server, error=str(error), cause=getattr(error, "known_cause", None))
                    self._scheduler.sleep(_RETRY)

    def _dump(self, term, run, session):
        server, logged, heard_at = session.server, self._world.raft.transactions, self._scheduler.now
        if server not in self._world.servers and self._node.state.metadata.source.key != server.identity.key:
            _record(term, stored_source(server, self._node.state))  # the first source after a hand-over
        semi_sync = server.has_semi_sync
        silence_timeout = self._node.live.current.source.failover.silence_timeout
        while self._run is run:
            if is_heard := self._world.network.is_heard(self._node.name, server):
                heard_at, semi_sync = self._scheduler.now, semi_sync or bool(server.waiting)
            silence = self._scheduler.now - heard_at
            if (is_heard and session.is_lost) or silence > 3 * HEARTBEAT:
                raise Disconnected("lost the connection")
            self._report(SourceState.CONNECTED, server, semi_sync=semi_sync, is_silent=silence > silence_timeout)
            if semi_sync and term is self._world.raft.term:  # a former leader can commit nothing that it reads
                self._world.checks.acknowledged = server
            if is_heard:
                server.acknowledge(logged)
                if new := [one for one in server.binlog if one not in logged]:
                    term.wait_committed(term.propose(new), math.inf)
                    self._transactions += len(new)
                    continue
            server.written.wait(_RETRY)
