"""Scripted worlds with a source that belongs to someone else: a plain server, or another cluster."""

from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from kingbus_node.config.schema import StandbySettings
from kingbus_node.ingest import switch
from kingbus_node.ingest.preflight import Preflight
from kingbus_node.source.settings import seed
from kingbus_node.store.cluster_role import ROLE_VARIABLE, ClusterRole, Role
from kingbus_node.store.metadata import Basis, Metadata, Proof
from kingbus_node.util.threads import in_thread

from .checks import RoleChecks
from .reader import stored_source
from .scripting import Script
from .server import CLUSTER_UUID, Channel, Server, Transaction, gtids_of


class ExternalSource(Server):
    """It has no semi-sync, and commits only when a test tells it to. As a cluster, it only differs in its variables."""

    def __init__(self, scheduler, dialect):
        super().__init__(scheduler, dialect, 9)
        self.role = None  # as a cluster
        self.purged = ""  # the GTIDs that it can no longer send

    @property
    def takes_writes(self):
        return not self.is_read_only if self.role is None else self.role is Role.PRIMARY

    def commit(self, **kind):
        """Commit a transaction even in spite of read_only, as an administrator can."""
        self.committed.append(transaction := Transaction(self.identity, self._next_number(), **kind))
        self.written.notify_all()
        return transaction

    def set_read_only(self, *, for_administrators=True):
        self.is_read_only = True
        self.variables["super_read_only"] = "ON" if for_administrators else "OFF"

    def be_cluster(self, role, *, reads_from=(), **fields):
        self.role = role
        self.variables["kingbus_clusters"] = ",".join(["theirs", *reads_from])
        self.variables[ROLE_VARIABLE] = ClusterRole(role, **{"is_ready": True, "age": 0.0} | fields).to_text()

    def be_our_standby(self, **fields):
        self.be_cluster(Role.STANDBY, reads_from=[CLUSTER_UUID], **fields)

    def take_over(self):
        """Stop following the simulated cluster, and take writes."""
        self.channel = None
        self.be_cluster(Role.PRIMARY, took_over_at=int(self.scheduler.unix_time))


class Primary(Script):
    """A protected cluster whose ``source.standby`` names `external`, a read-only replica of it."""

    def __init__(self, random, flavor, config):
        super().__init__(random, flavor, config)
        self.external = ExternalSource(self.scheduler, self.dialect)
        self.network.servers[self.external.address] = self.external
        self.lags[self.external] = 0
        self.checks = RoleChecks(self)
        self.config = self._with_standby(endpoints=(self.external.address,), user="mover")

    def start(self):
        if self.source is not self.external:
            self.external.channel = Channel("node1")
            self.external.set_read_only()
        super().start()

    @contextmanager
    def stand_ins(self):
        def preflight(*_):
            return Preflight(self.external.address, None, "", self.external.purged)

        with patch.object(switch, "run_preflight", preflight):
            yield

    def _tick(self):
        super()._tick()
        if self.external.channel is not None:
            self._replicate(self.external, self.external.channel)

    def reset_log(self, server):
        """Keep only the transactions that `server` has too."""
        raft = self.raft
        self.checks.excuse(one for one in raft.transactions if one not in server.binlog)
        raft.transactions = {one: at for one, at in raft.transactions.items() if one in server.binlog}
        raft.state = replace(raft.state, executed=gtids_of(self.dialect, raft.transactions))
        self.disturb("the log is reset")

    def _with_standby(self, **settings):
        standby = StandbySettings(**dict(self.config.source.standby) | settings)
        return self.config.model_copy(update={"source": self.config.source.model_copy(update={"standby": standby})})

    def configure_standby(self, **settings):
        """Change keys of source.standby on all nodes."""
        self.config = self._with_standby(**settings)
        self.disturb(f"source.standby gets {settings}")
        for node in self.nodes:
            node.live.replace(self.config)

    @property
    def standby(self):
        """The part of the leader's status that is about a standby."""
        return self.controller.outlook().standby

    def take_over(self, to="db1:3306", *, accept_loss=False, application_stopped=False, dry_run=False):
        self.note("$ kingbus source take-over")
        options = {"accept_loss": accept_loss, "application_stopped": application_stopped, "dry_run": dry_run}
        return self.controller.takeover.run(to, **options)

    def hand_over(self, *, accept_loss=False, dry_run=False):
        self.note("$ kingbus source hand-over")
        return self.controller.hand_over.run(self.leader.term, accept_loss=accept_loss, dry_run=dry_run)

    def in_background(self, command, **options):
        return in_thread("dba", partial(command, **options))

    def in_takeover(self, stage, action):
        """Call `action` in the leader's thread, as a step of the takeover by db1 begins."""
        self.triggers[f"promotion: {stage.step(self.external.address, self.db1.address).text}"] = action


class Standby(Primary):
    """A new standby of `external`, which takes writes. Its servers have been compared with that."""

    def __init__(self, random, flavor, config):
        super().__init__(random, flavor, config)
        self.source, self.route = self.external, None
        now = int(self.scheduler.unix_time)
        proofs = {str(server.address): Proof(server.identity.key, Basis.COMPARISON, now) for server in self.servers}
        state = self.raft.state
        state.metadata |= Metadata.settings.to(seed(self.config)) | Metadata.proofs.to(proofs)
        state.metadata |= stored_source(self.external, state)

    def is_ready(self):
        return self.standby.ready
