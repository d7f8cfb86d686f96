"""What must hold at every step. The checks use the true state of the servers, which the product cannot see."""

from dataclasses import dataclass, field

from kingbus_node.dbserver.init_connect import FENCED_SQL

NOTICED_WITHIN = 6.0
"""Seconds in which an undisturbed leader must notice that a server is gone."""
_FENCES = ("SET GLOBAL offline_mode = 1", f"SET GLOBAL init_connect = {FENCED_SQL}")
_ACCESS = tuple(f"SET GLOBAL {name} " for name in ("offline_mode", "init_connect", "read_only", "super_read_only"))


class ViolationError(BaseException):
    """It is no `Exception`, because the product's threads would catch and log that."""


@dataclass
class Lapse:
    """A DBA has turned semi-sync off, or a shutdown has. A leader can be blamed for a lost commit only if it has seen
    that, or if most nodes have, and have not restarted since.
    """

    boot: int
    since: float
    seen_in: list = field(default_factory=list)  # the terms
    witnesses: list = field(default_factory=list)  # the nodes

    def is_known_in(self, term):
        return term in self.seen_in or sum(not node.process.is_dead for node in self.witnesses) >= 2


def _polls_for(node):
    return node.controller.topology._monitor._start.keywords["is_comparable"].args[0]


class Checks:
    def __init__(self, world):
        self._world = world
        self.is_armed = False  # the source has become protected for the first time
        self._lapses = {}  # by server
        self._shown = {}  # the transactions that clients have seen, each with the lapse in which that happened
        self._accepts_loss = False
        self._changed_in = {}  # the last term that has changed each server's access mode
        self._may_fence = set()  # the sessions that have met their server in a state that justifies a fence
        self._replaced = set()  # the former sources
        self._promoting_at = 0.0  # when a promotion last kept the leader from its rounds
        self.acknowledged = None  # the last server that the cluster has read with semi-sync
        for server in world.servers:
            server.on_shown = self._on_shown

    def _require(self, condition, text):
        if self.is_armed and not condition:
            self.is_armed = False
            raise ViolationError(text)

    def begin_lapse(self, server):
        return self._lapses.setdefault(server, Lapse(server.boot, self._world.scheduler.now))

    def _on_shown(self, server, transactions):
        for one in () if server.has_lost_disk else transactions:
            if one not in self._shown and not one.is_stray:
                lapse = self._shown[one] = self._lapses.get(server)
                is_safe = one in self._world.raft.transactions or lapse is not None
                self._require(is_safe, f"a client of {server.name} has seen {one}, which the log lacks")

    def _blamed(self):
        """Return the transactions that clients have seen, and that this leader must not lose."""
        term, logged = self._world.raft.term, self._world.raft.transactions
        return [one for one, lapse in self._shown.items() if one in logged or lapse is None or lapse.is_known_in(term)]

    def _unlogged(self, transactions):
        return ", ".join(str(one) for one in transactions if one not in self._world.raft.transactions)

    def on_metadata(self, old, new, former, last_route):
        world, source = self._world, self._world.source
        self._accepts_loss = self._accepts_loss or bool(new.promotion and new.promotion.accept_loss)
        if old.promotion is not None:
            self._promoting_at = world.scheduler.now
        if source is not former:
            self._replaced = self._replaced - {source} | {former}
        if source is not former and not source.has_lost_disk:  # while it was being named: see `on_statement`
            lost = ", ".join(str(one) for one in self._blamed() if one not in source.binlog or one in source.skipped)
            self._require(self._accepts_loss or not lost, f"the new source {source.name} lacks {lost}")
            errant = self._unlogged(source.binlog)
            self._require(not errant, f"the new source {source.name} has the errant transactions {errant}")
            self._accepts_loss, source.skipped = False, []
            for lapse in filter(None, self._shown.values()):
                lapse.seen_in.clear()
                lapse.witnesses.clear()
        if world.route is source and last_route is not source and source.has_lost_disk and source.is_up:
            polled = world.leader.controller.topology.observe().poll(source.address).status
            is_known = polled is not None and polled.boot == source.boot
            self._require(not is_known, f"applications are routed to {source.name}, which is empty")
        for name in sorted(new.read_route.servers.keys() - old.read_route.servers.keys()):
            server = next(one for one in world.servers if str(one.address) == name)
            is_empty = server.has_lost_disk and server.is_up and new.read_route.servers[name].boot == server.boot
            self._require(not is_empty, f"reads are routed to {server.name}, which is empty")

    def on_request(self, session):
        world, server = self._world, session.server
        if server is world.source:
            is_sound = world.raft.state.metadata.promotion is None
        else:
            is_sound = server.channel is not None and all(one in world.raft.transactions for one in server.binlog)
        if not is_sound or server.is_drained or server.has_lost_disk or server.skipped:
            self._may_fence.add(session)

    def on_statement(self, session, statement):
        if not statement.startswith(_ACCESS):
            return
        world, server = self._world, session.server
        if world.leader.name == session.origin:
            self._changed_in[server] = world.raft.term.term
        else:
            is_last = self._changed_in.get(server) != world.raft.term.term
            self._require(is_last, f"the former leader {session.origin} changes {server.name} after its successor")
        if statement.startswith("SET GLOBAL read_only = 0"):
            self._require(not server.has_lost_disk, f"{server.name} is made writable, although it is empty")
            lost = ", ".join(str(one) for one in server.skipped if one in self._shown)
            self._require(not lost, f"{server.name} is made writable, although it has lost the rows of {lost}")
            is_read = self.acknowledged is server and not self._unlogged(server.committed)
            self._require(is_read, f"{server.name} is made writable before the cluster acknowledges its commits")
        if statement in _FENCES:
            self._require(session in self._may_fence, f"{server.name} is fenced, although nothing is wrong with it")

    def after_step(self):
        world = self._world
        for server in world.servers:
            if server.has_lost_disk or not server.is_up:
                self._check_routes(server)
            elif server in self._lapses:
                self._follow_lapse(server, self._lapses[server])
            elif not (server.is_read_only or server.has_semi_sync) and (server.clients or not server.is_fenced):
                self._require(False, f"{server.name} can commit without the cluster")

    def _follow_lapse(self, server, lapse):
        world = self._world
        if server.has_semi_sync or server.boot != lapse.boot:
            del self._lapses[server]
        elif world.raft.term not in lapse.seen_in and server is world.source:
            seen = world.leader.controller.topology.observe()
            has_seen = seen.status(server.address) is not None and seen.poll(server.address).at > lapse.since
            # A node that is elected again may still be polling for its earlier term, and then discards those polls.
            if has_seen and seen.metadata.promotion is None and _polls_for(world.leader) is world.raft.term:
                lapse.seen_in.append(world.raft.term)

    def _is_calm(self):
        world = self._world
        if world.scheduler.now < world.disturbed_at + NOTICED_WITHIN or world.scheduler.stall_rate:
            return False
        return not world.network.cuts and len(world.raft.quorum()) == len(world.nodes)

    def _check_routes(self, server):
        if self._is_calm():
            readers = self._world.raft.state.metadata.read_route.servers
            is_routed = server is self._world.route or str(server.address) in readers
            self._require(not is_routed, f"applications are still routed to {server.name}, which is gone")

    def check_servers(self):
        """Check what an undisturbed leader has had the time to do about the servers other than the source."""
        world = self._world
        if not self._is_calm():
            return
        metadata = world.raft.state.metadata
        is_idle = metadata.promotion is None and world.scheduler.now > self._promoting_at + NOTICED_WITHIN
        for server in world.servers:
            if server is world.source or not server.is_up or server.is_paused or server.has_lost_disk:
                continue
            if str(server.address) in metadata.read_route.servers:
                self._check_reader(server)
            if is_idle and server in self._replaced and server.channel is None and not server.blocks_logins:
                self._require(server.is_fenced and not server.clients, f"the former source {server.name} is not fenced")

    def _check_reader(self, server):
        world = self._world
        routed = f"reads are routed to {server.name}"
        due = world.scheduler.now - world.config.source.failover.max_read_lag - NOTICED_WITHIN / 2
        applied = set(server.binlog)
        is_behind = any(at < due and one not in applied for one, at in world.raft.transactions.items())
        self._require(not is_behind, f"{routed}, which is too far behind")
        self._require(not server.skipped and not self._unlogged(server.binlog), f"{routed}, which has other rows")

    def check_status(self):
        """Compare the leader's status with the truth, and return whether it says "protected"."""
        world, controller = self._world, self._world.leader.controller
        if (
            world.leader.term is None
            or not world.leader.is_running
            or controller._protection(controller.topology.observe().for_status()).state != "protected"
        ):
            return False
        unlogged = self._unlogged(self._blamed())
        self._require(not unlogged, f"status says protected, but the log lacks {unlogged}")
        if self._is_calm():
            sound = [one for one in world.servers if one.is_up and not (one.has_lost_disk or one.is_drained)]
            is_true = world.source in sound and any(one is not world.source and not one.skipped for one in sound)
            self._require(is_true, "status says protected, but the source or its last candidate is gone")
        return True


class RoleChecks(Checks):
    """Add the promises of a takeover, which hold unless the user accepts a loss."""

    def on_metadata(self, old, new, former, last_route):
        world = self._world
        if world.source is world.external:
            return  # a hand-over promises nothing about the other side
        if former is world.external and not new.promotion.accept_loss:
            lost = ", ".join(str(one) for one in former.binlog if not (one.is_heartbeat or one in world.source.binlog))
            self._require(not lost, f"the new source {world.source.name} lacks {lost}")
        super().on_metadata(old, new, former, last_route)

    def on_statement(self, session, statement):
        world = self._world
        self._require(session.server is not world.external, f"the external source is changed: {statement}")
        if statement.startswith("SET GLOBAL read_only = 0"):
            self._require(world.source is session.server, f"{session.server.name} is made writable in a standby")
            promotion = world.metadata.promotion
            if promotion and promotion.is_takeover and not (promotion.accept_loss or promotion.application_stopped):
                self._require(not world.external.takes_writes, "two servers take writes")
        super().on_statement(session, statement)

    def excuse(self, transactions):
        """Stop protecting transactions that the user has given up."""
        for one in transactions:
            one.is_stray = True
            self._shown.pop(one, None)
