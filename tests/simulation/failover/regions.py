"""Two clusters that change roles under faults. Each runs the product's code, and is the other's ``source.standby``."""

from functools import partial
from itertools import islice

from kingbus_node.config.schema import StandbySettings
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.source.settings import seed
from kingbus_node.store.cluster_role import ROLE_VARIABLE, ClusterRole
from kingbus_node.store.metadata import Basis, Metadata, Proof
from kingbus_node.util.addresses import Address

from . import dba, faults
from .checks import NOTICED_WITHIN, RoleChecks, ViolationError
from .reader import stored_source
from .scheduler import Condition
from .server import Server
from .world import World

_ROUNDS = 12


class Gateway(Server):
    """A cluster's address for replicas. One node answers there, from its own copy of the log, which may be old."""

    waiting = clients = skipped = shut_down_boots = ()
    has_accounts = True
    has_semi_sync = has_lost_disk = is_fenced = is_read_only = is_drained = False
    applied = ""

    def __init__(self, region):
        self.region, self.scheduler, self.dialect = region, region.scheduler, region.dialect
        self.name, self.address, self.written = region.name, Address(region.name, 3306), Condition(region.scheduler)
        self.identity = ServerIdentity(900 + region.first, "" if self.dialect.is_mariadb else region.uuid)
        self.index = 0  # of the node

    @property
    def node(self):
        return self.region.nodes[self.index]

    @property
    def boot(self):
        """A session ends with its node."""
        return self.node

    @property
    def is_up(self):
        return not self.node.process.is_dead

    @property
    def is_paused(self):
        return self.node.process.is_paused

    @property
    def committed(self):
        raft = self.region.raft
        return list(islice(raft.transactions, raft.lengths.get(self.node.state.index, 0)))

    @property
    def binlog(self):
        return self.committed

    @property
    def channel(self):
        """Set while the cluster reads from the other one, whose reader must then refuse it."""
        return self.node.state.metadata.source.clusters or None

    @property
    def variables(self):
        metadata = self.node.state.metadata
        role = ClusterRole.of(metadata, self.scheduler.now - self.node.current_at)
        chain = ",".join(filter(None, (self.region.uuid, metadata.source.clusters)))
        return {"kingbus_clusters": chain, ROLE_VARIABLE: role.to_text()}

    @property
    def takes_writes(self):
        """The truth, whatever the node says."""
        is_open = any(one.is_up and not (one.is_read_only or one.is_fenced) for one in self.region.servers)
        return is_open or not self.region.is_standby

    def acknowledge(self, logged):
        """A cluster waits for no replica."""


class _RegionChecks(RoleChecks):
    def on_metadata(self, old, new, former, last_route):
        world, other = self._world, self._world.other
        self._require(world.is_standby or other.is_standby, "both regions have a source")
        world.has_accepted_loss |= bool(new.promotion and new.promotion.accept_loss)
        if former is world.external and not world.is_standby and not other.has_accepted_loss:
            lost = ", ".join(str(one) for one in other.checks._shown if one not in world.source.binlog)
            self._require(not lost, f"the new source {world.source.name} lacks {lost} of the other region")
        super().on_metadata(old, new, former, last_route)

    def after_step(self):
        for region in (self._world, self._world.other):
            RoleChecks.after_step(region.checks)


class Region(World):
    def __init__(self, name, random, flavor, config, **shared):
        super().__init__(random, flavor, config, **shared)
        self.name, self.has_accepted_loss = name, False
        self.gateway, self.checks = Gateway(self), _RegionChecks(self)
        self.account_rate = 0
        for server in self.servers:
            server.cluster_uuid = self.uuid

    @property
    def metadata(self):
        return self.raft.state.metadata

    @property
    def is_standby(self):
        return self.metadata.settings.standby

    def pair_with(self, other):
        self.other, self.external = other, other.gateway
        self.network.servers[self.external.address] = self.external
        standby = StandbySettings(endpoints=(self.external.address,), user="mover")
        self.config = self.config.model_copy(
            update={"source": self.config.source.model_copy(update={"standby": standby})}
        )


class East(Region):
    """The region that begins with the source. It starts the west too, whose servers have been compared with it."""

    def __init__(self, random, flavor):
        super().__init__("east", random, flavor, faults.draw_configuration(random, 2))
        shared = {"scheduler": self.scheduler, "history": self.history, "first": 4}
        west = Region("west", random, flavor, faults.draw_configuration(random, 2, first=4), **shared)
        self.pair_with(west)
        west.pair_with(self)

    def start(self):
        super().start()
        west, now = self.other, int(self.scheduler.unix_time)
        proofs = {str(one.address): Proof(one.identity.key, Basis.COMPARISON, now) for one in west.servers}
        state = west.raft.state
        state.metadata |= Metadata.settings.to(seed(west.config)) | Metadata.proofs.to(proofs)
        state.metadata |= stored_source(self.gateway, state)
        west.source, west.route = self.gateway, None
        west.network.on_request, west.network.on_statement = west.checks.on_request, west.checks.on_statement
        west.start(self.source.committed[0])

    def is_ready(self):
        return super().is_ready() and self.other.metadata.is_ready_standby

    def start_application(self):
        self.other.checks.is_armed = True
        super().start_application()
        self.other.start_application()


def _isolate_gateway(region):
    """Its node goes on answering from an old log, as with a hung disk."""
    with faults.cut(region, [region.gateway.node.name], [node.name for node in region.nodes]):
        region.scheduler.sleep(region.random.uniform(1, 15))


def _move_gateway(region):
    region.gateway.index = region.random.randrange(len(region.nodes))
    region.note(f"{region.gateway.node.name} answers for the {region.name}")


def _cut_regions(region):
    with faults.cut(region, [region.other.name], [node.name for node in region.nodes]):
        region.scheduler.sleep(region.random.uniform(0.2, 6))


def _crash_server(region):
    faults.crash_server(region, region.random.choice(region.servers))


_FAULTS = (
    *(_isolate_gateway, _isolate_gateway, _move_gateway, _cut_regions, _crash_server),
    *(faults.crash_node, faults.pause_node, faults.transfer_leadership),
)


def change_roles(east):
    """Hand over, and let DBAs in both regions run their commands at any time. Then one region must take writes."""
    random, scheduler, regions = east.random, east.scheduler, (east, east.other)
    scheduler.stall_rate = random.choice((0, 0, 0.01))
    east.network.trouble_rate = east.other.network.trouble_rate = random.choice((0, 0, 0.05))
    threads = []
    for _ in range(random.randint(3, 8)):
        if random.random() < 0.5:
            threads.append(scheduler.spawn(partial(random.choice(_FAULTS), random.choice(regions)), scheduler.outside))
            scheduler.sleep(random.random() * random.choice((0.1, 1)))
        region = next((one for one in regions if not one.is_standby), None) or random.choice(regions)
        region = random.choice((region, region, region.other))
        command = f"source {'take-over' if region.is_standby else 'hand-over'}"
        threads.append(scheduler.spawn(partial(dba.run_command, region, command), scheduler.outside))
        scheduler.sleep(random.random() * random.choice((0.05, 2, 2)))
    scheduler.wait_until(lambda: all(thread.dead for thread in threads), 600)
    scheduler.stall_rate = east.network.trouble_rate = east.other.network.trouble_rate = 0
    for region in regions:
        region.disturb("the faults have ended")
    _recover(regions)


def _recover(regions):
    scheduler = regions[0].scheduler
    ended_at = scheduler.now
    for _ in range(_ROUNDS):
        if scheduler.wait_until(lambda: any(one.written_at > ended_at for one in regions), NOTICED_WITHIN / 2):
            regions[0].note("the application writes again")
            return
        for region in regions:
            if not region.is_standby:
                dba.follow_advice(region)
            elif region.other.is_standby:
                dba.run_command(region, "source take-over")
    raise ViolationError("writes return in neither region")
