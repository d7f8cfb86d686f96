"""The servers, three nodes and an application, with a history of what happens to them."""

from functools import cache, partial

from kingbus_node.config.schema import Config
from kingbus_node.failover.state import current_routes
from kingbus_node.source.settings import first_endpoint, seed
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import CurrentFile, LogState
from kingbus_node.util.addresses import Address

from .checks import Checks
from .network import Network
from .node import Node
from .raft import Raft
from .reader import stored_source
from .scheduler import START, Scheduler
from .server import CLUSTER_UUID, DIALECTS, Channel, Server, Transaction, gtids_of
from .sql import CLUSTER_SERVER_ID

ELECTION_TIMEOUT = 0.5
_TICK = 0.1


@cache
def configuration(servers, mode, rejoin, crashed_after=None, host_down_after=None, first=1):
    """The waits are the shortest that are allowed, because virtual time costs CPU time too."""
    failover = {"mode": mode, "rejoin": rejoin, "after": 1, "stalled_after": 5, "max_read_lag": 3}
    failover |= {"crashed_after": crashed_after, "host_down_after": host_down_after}
    failover["candidates"] = [f"db{number}:3306" for number in range(first + 1, first + servers)]
    source = {"endpoints": [f"db{first}:3306"], "user": "kingbus", "failover": failover}
    return Config.model_validate(
        {"source": source, "raft": {"election_timeout": ELECTION_TIMEOUT}, "serve": {"server_id": CLUSTER_SERVER_ID}}
    )


class World:
    def __init__(self, random, flavor, config, *, first=1, scheduler=None, history=None):
        """A second cluster shares the `scheduler` and the `history`. Its servers and nodes count from `first`."""
        self.random, self.dialect, self.config = random, DIALECTS[flavor], config
        self.scheduler, self.history, self.nodes = (
            scheduler or Scheduler(random),
            [] if history is None else history,
            [],
        )
        self.first, self.uuid = first, f"{CLUSTER_UUID[:-1]}{first}"
        self.disturbances, self.disturbed_at = 0, START
        self.servers = [Server(self.scheduler, self.dialect, first + n) for n in range(len(config.source.servers))]
        self.lags = {server: random.choice((0, 0, 0.3, 1.2)) for server in self.servers}
        self.network = Network(self.scheduler, self.servers, self.disturb)
        self.source = self.route = self.servers[0]  # by the committed metadata
        self.written_at = 0.0  # when the application began its last commit that has succeeded
        self.account_rate = 0.03  # the share of its commits that change an account
        self.on_change = lambda: None  # called for each change of the metadata
        self.triggers = {}  # for scripted cases: what happens right after a line of the history
        file = CurrentFile(1, "bin.000001", "bin.000001", 1, 4, closed=False)
        state = LogState(flavor=self.dialect.flavor, executed=gtids_of(self.dialect, []), file=file)
        state.metadata |= Metadata.cluster_uuid.to(self.uuid) | Metadata.settings.to(seed(config))
        state.metadata |= stored_source(self.source, state)
        self.raft = Raft(self, state, ELECTION_TIMEOUT)
        self.checks = Checks(self)

    def start(self, first=None):
        """Begin as after `kingbus source prepare`. MySQL's fence at start-up is left to the leader."""
        if first is None:
            self.source.committed.append(first := Transaction(self.source.identity, 1))
        self.raft.commit(first)
        self.nodes = [Node(self, f"node{self.first + number}") for number in range(3)]
        for server in self.servers:
            server.starts_fenced = self.dialect.is_mariadb
            server.start()
            if server is not self.source:
                server.channel, server.is_read_only = Channel(self.random.choice(self.nodes).name), True
                server.apply(first)
        self.raft.elect(self.nodes[0])
        self._tick()

    def is_ready(self):
        return self.raft.state.metadata.protected and self.checks.check_status()

    def start_application(self):
        for follows_route in (True, True, False):
            self.scheduler.spawn(partial(self._write, follows_route))

    @property
    def leader(self):
        return self.raft.term.node

    def note(self, text):
        who = self.scheduler.process.name
        self.history.append(f"{self.scheduler.now - START:7.3f}  {who:5}  {text}")
        if action := self.triggers.pop(text, None):
            action()

    def disturb(self, text):
        """Note an event that can keep the leader from acting for a while."""
        self.disturbances, self.disturbed_at = self.disturbances + 1, self.scheduler.now
        self.note(text)

    def on_metadata(self, old, new):
        source, route, routed = self.source, self.route, current_routes(self.config, self.raft.state).source
        self.source = self.network.servers[first_endpoint(self.config, new)]
        self.route = routed and self.network.servers[Address.parse(routed)]
        if self.source is not source:
            self.note(f"the log names {self.source.name} as the source")
        if self.route is not route:
            self.note(f"applications are routed to {self.route.name if self.route else 'no server'}")
        if old.protected != new.protected:
            self.note(f"the log calls these servers protected: {', '.join(new.protected) or 'none'}")
        self.checks.on_metadata(old, new, source, route)
        self.on_change()

    def _tick(self):
        self.scheduler.later(_TICK, self._tick)
        self.raft.tick()
        self.checks.check_servers()
        for server in self.servers:
            if server.is_up and not server.is_paused and server.channel is not None and server.channel.is_receiving:
                self._replicate(server, server.channel)

    def _replicate(self, server, channel):
        """A replica does not notice a node that hangs or is cut off."""
        node = next(node for node in self.nodes if node.name == channel.node)
        if node.process.is_paused or not self.network.is_open(server.name, node.name):
            return
        channel.is_connected, channel.has_failed = node.is_running, not node.is_running
        channel.knows_source = channel.knows_source or channel.is_connected
        if channel.is_connected and channel.is_applying and node.state is self.raft.state:
            known, due = set(server.committed), self.scheduler.now - self.lags[server]
            for transaction, committed_at in self.raft.transactions.items():
                if transaction not in known and committed_at <= due and channel.is_applying and not server.waiting:
                    server.apply(transaction)

    def _write(self, follows_route):
        """Keep a connection until it fails, as a pool does. One that hangs stays open, and may yet see a success."""
        server = client = None
        while True:
            self.scheduler.sleep(self.random.random() * 0.8)
            if client is None:
                server = self.route if follows_route else self.random.choice(self.servers)
                client = server and server.log_in()
            if client is None or server.is_paused:
                client = None
                continue
            began = self.scheduler.now
            if server.write(client, changes_account=self.random.random() < self.account_rate):
                self._await_answer(server, client)
            elif client in server.clients:
                server.clients.remove(client)
            if not client.has_succeeded or server is not self.route:
                client = None
            elif follows_route and not server.has_lost_disk:
                self.written_at = began

    def _await_answer(self, server, client):
        self.scheduler.wait_until(lambda: client.has_succeeded or client not in server.clients, 1)
