"""A model of Raft: one committed log, and leaders that learn late that they have been replaced."""

from dataclasses import replace

from kingbus_node.raft.errors import DeadlineError, NotLeaderError, OutcomeUnknownError

from .scheduler import Condition
from .server import Transaction, gtids_of

_COMMIT_TIME = 0.01


class Term:
    """Stands for `LeaderTerm`. An entry is a `Transaction`, or a change of the metadata."""

    def __init__(self, raft, node, number):
        self._raft, self.node, self.term, self.ended = raft, node, number, False
        self.pending, self.last_index, self.commit_index = [], 0, 0
        self.changed = Condition(raft.scheduler)

    def check(self):
        if self.ended:
            raise NotLeaderError(None)

    def propose(self, entries):
        self.check()
        self.pending += entries
        self.last_index += len(entries)
        self._raft.scheduler.later(self._raft.scheduler.random.random() * _COMMIT_TIME, self._raft.replicate)
        return self.last_index

    def wait_committed(self, index, deadline):
        self.changed.wait_for(lambda: self.ended or self.commit_index >= index, deadline - self._raft.scheduler.now)
        if self.ended and self.commit_index < index:
            raise OutcomeUnknownError(None)
        return self.commit_index >= index

    def barrier(self, deadline):
        last = self.last_index
        self.changed.wait_for(lambda: self.ended or self.commit_index >= last, deadline - self._raft.scheduler.now)
        self.check()
        if self.commit_index < last:
            raise DeadlineError("the leader's log was not committed in time")


class Raft:
    def __init__(self, world, state, election_timeout):
        self.scheduler, self._world, self._timeout = world.scheduler, world, election_timeout
        self.state, self.term = state, None
        self.transactions = {}  # the committed ones in their order, with the time of each commit
        self.lengths = {}  # their number at each index

    def quorum(self):
        """Return the nodes that run and reach each other, if they are a majority."""
        running, is_open = [node for node in self._world.nodes if node.is_running], self._world.network.is_open
        if not self._world.network.cuts:
            return running if len(running) > 1 else []
        return [one for one in running if any(other is not one and is_open(one.name, other.name) for other in running)]

    def tick(self):
        quorum, now, random = self.quorum(), self.scheduler.now, self.scheduler.random
        if self.term is not None and self.term.node in quorum and not self.term.ended:
            self.term.node.contact = now
        elif quorum and (self.term is None or now > self.term.node.contact + self._timeout) and random.random() < 0.3:
            self.elect(random.choice(quorum))
        for node in self._world.nodes:
            is_deposed = node.term is not self.term if node in quorum else now > node.contact + self._timeout
            if node.term is not None and node.is_running and is_deposed:
                node.set_term(None)
        self.replicate()

    def transfer(self, old, new):
        if old.term is self.term and {old, new} <= set(self.quorum()):
            self.replicate()
            old.set_term(None)
            self.elect(new)

    def elect(self, node):
        """Some of the last leader's proposals may have reached the new one."""
        pending = [] if self.term is None else self.term.pending
        for entry in pending[: self.scheduler.random.randint(0, len(pending))]:
            self.commit(entry)
        self._world.disturb(f"{node.name} becomes the leader")
        self.term = Term(self, node, self.state.term + 1)
        node.state = self.state = replace(self.state, term=self.term.term)
        node.contact = self.scheduler.now
        node.set_term(self.term)

    def replicate(self):
        term, quorum = self.term, self.quorum()
        if term is None or term.ended or term.node not in quorum:
            return
        while term.pending:
            self.commit(term.pending.pop(0))
            term.commit_index += 1
            term.changed.notify_all()
        for node in quorum:
            node.state, node.current_at = self.state, self.scheduler.now

    def commit(self, entry):
        old = self.state
        if isinstance(entry, Transaction):
            self.transactions[entry] = self.scheduler.now
            self.state = replace(old, index=old.index + 1, executed=gtids_of(self._world.dialect, self.transactions))
        else:
            self.state = replace(old, index=old.index + 1, metadata=old.metadata | entry.meta.json)
            self._world.on_metadata(old.metadata, self.state.metadata)
        self.lengths[self.state.index] = len(self.transactions)
