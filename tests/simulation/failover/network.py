"""The connections from the nodes to the servers, on which a statement can arrive late or lose its answer."""

import errno
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

from unit.failover.observations import ENFORCED, MYSQL

from kingbus_node.dbserver.errors import Disconnected, LoginRefused, QueryError, Refused, Stopped, Unanswered
from kingbus_node.dbserver.executor import RealExecutor
from kingbus_node.dbserver.facts.access import Access
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.managed.base import RESPONSE_TIMEOUT
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.crashes import BehindProxy, ShuttingDown
from kingbus_node.dbserver.managed.mariadb import MariadbServer
from kingbus_node.dbserver.managed.mysql import MysqlServer
from kingbus_node.dbserver.managed.parallel_state import ParallelState
from kingbus_node.dbserver.managed.upstream import upstream_of
from kingbus_node.util.keepalive import PROBE_INTERVAL

from . import sql
from .scheduler import Event
from .server import gtids_of

_ROUND_TRIP = 0.004


class Network:
    def __init__(self, scheduler, servers, note):
        self.scheduler, self.servers, self.note = scheduler, {server.address: server for server in servers}, note
        self.cuts = []  # each is a pair of groups of names, between which no packet passes
        self.rejecting = set()  # the names of servers whose firewall resets and refuses the nodes' connections
        self.proxied = set()  # the names of servers that the nodes reach through a proxy
        self.watchers = {}  # the last `WatchSession` of each node
        self.trouble_rate = 0.0  # the chance that a change arrives late or loses its answer
        self.on_request = lambda _session: None
        self.on_statement = lambda _session, _statement: None

    def is_open(self, one, other):
        return not any((one in a and other in b) or (one in b and other in a) for a, b in self.cuts)

    def is_heard(self, origin, server):
        return not server.is_paused and self.is_open(origin, server.name)

    def connect_admin(self, origin, endpoint):
        def log_in():
            return Session(self, origin, self.servers[endpoint]), ClusterIdentity()

        session, identity = log_in()
        return (_Mariadb if session.dialect.is_mariadb else _Mysql)(session, identity, reconnect=log_in)


class Session(RealExecutor):
    """A login of Kingbus. `is_standby`: it was made before anything could block logins."""

    def __init__(self, network, origin, server, timeout=RESPONSE_TIMEOUT, *, is_standby=False):
        self.network, self.origin, self.server, self.dialect = network, origin, server, server.dialect
        self._scheduler, self._timeout, self._is_closed = network.scheduler, timeout, False
        if not self._scheduler.wait_until(lambda: network.is_open(origin, server.name), timeout):
            raise Disconnected("timed out") from TimeoutError()
        if not server.is_up or server.name in network.rejecting:
            self._scheduler.sleep(_ROUND_TRIP)
            raise Disconnected("connection refused") from ConnectionRefusedError(errno.ECONNREFUSED, "refused")
        self._boot = server.boot
        if not self.ask(lambda: server.has_accounts, needs_accounts=not is_standby):
            raise LoginRefused("access denied", code=1045)

    @property
    def endpoint(self):
        return self.server.address

    @property
    def is_lost(self):
        return not self.server.is_up or self.server.boot != self._boot or self.server.name in self.network.rejecting

    @property
    def is_reset(self):
        return self.is_lost and self._boot not in self.server.shut_down_boots

    def close(self):
        self._is_closed = True

    def _is_served(self, needs_accounts):
        is_blocked = needs_accounts and self.server.blocks_logins and not self.is_lost
        return self.network.is_heard(self.origin, self.server) and not is_blocked

    def ask(self, read, *, needs_accounts=False):
        if self._is_closed:
            raise Disconnected("the connection is closed")
        self.network.on_request(self)
        if not self._scheduler.wait_until(partial(self._is_served, needs_accounts), self._timeout):
            self.close()
            raise Unanswered("no answer")
        answer = None if self.is_lost else read()
        if self.is_lost:
            raise Disconnected("lost the connection")
        self._scheduler.sleep(self._scheduler.random.random() * _ROUND_TRIP)
        return answer

    def query(self, text):
        return self.ask(partial(sql.execute, self.server, text), needs_accounts=text.startswith("SHOW GLOBAL"))

    table = query

    def run(self, *statements, timeout=None):
        """The server runs a batch whenever it arrives, even if its sender has given up or died."""
        if self._is_closed:
            raise Disconnected("the connection is closed")
        scheduler, random, answered, errors = self._scheduler, self._scheduler.random, Event(self._scheduler), []
        trouble = random.choice(("late", "late", "lost")) if random.random() < self.network.trouble_rate else None

        def deliver():
            scheduler.sleep(random.random() * (4 if trouble == "late" else _ROUND_TRIP))
            scheduler.wait_until(partial(self._is_served, needs_accounts=False), 3600)
            try:
                for statement in () if self.is_lost else statements:
                    self.network.on_statement(self, statement)
                    self.server.statements.append(statement)
                    self.server.on_statement(statement)
                    sql.execute(self.server, statement)
            except (QueryError, Refused) as error:
                errors.append(error)
            answered.set()

        if trouble:
            what = "is delayed" if trouble == "late" else "loses its answer"
            self.network.note(f"a statement to {self.server.name} {what}: {statements[-1][:50]}")
        scheduler.spawn(deliver, scheduler.outside)
        self.network.on_request(self)
        if not answered.wait(timeout or self._timeout) or trouble == "lost" or self.is_lost:
            self.close()
            raise Disconnected("lost the connection")
        if errors:
            raise errors[0]


class WatchSession(Session):
    """The session of `failover.detection.source_watch`. The kernel of a server that hangs still answers its probes."""

    def __init__(self, network, origin, server):
        super().__init__(network, origin, server)
        self.proxy = "it sees another port" if server.name in network.proxied else ""
        if self.proxy and self.dialect.is_mariadb:
            raise BehindProxy(self.proxy)
        network.watchers[origin] = self
        self._heard_at = self._scheduler.now
        self._probe()

    @property
    def _is_open(self):
        return self.network.is_open(self.origin, self.server.name)

    def _probe(self):
        if not self._is_closed:
            self._scheduler.later(PROBE_INTERVAL, self._probe)
            if self._is_open:
                self._heard_at = self._scheduler.now

    def host_silence(self):
        silence = self._scheduler.now - self._heard_at
        return silence if silence > PROBE_INTERVAL else 0.0

    def await_crash(self, keep_waiting):
        while not self._scheduler.wait_until(lambda: self.is_lost and self._is_open, 1):
            if not keep_waiting():
                raise Stopped("stopped")
        if not self.is_reset:
            raise ShuttingDown("the server has ended the statement")
        if self.proxy:
            raise Disconnected("lost the connection")

    def watches(self, server):
        return self.server is server and self._is_open and not (self._is_closed or self.is_lost)


def has_commits_after(connection, gtids):
    """Stand in for the function that reads a server's binlog, and closes the connection."""
    server = connection.server

    def read():
        server.binlog_reads += 1
        return any(gtids_of(server.dialect, [one]).beyond(gtids) for one in server.binlog if not one.is_heartbeat)

    found = connection.ask(read)
    connection.close()
    return found


def _upstream(server):
    channels = read_channels(SimpleNamespace(dialect=server.dialect, table=partial(sql.execute, server)))
    return upstream_of(channels, {}, has_list=False) if channels else None


def _poll(server):
    is_on, hides_start = server.has_semi_sync, server.dialect.is_mariadb and server.mode_changed
    counts = {"waiting": len(server.waiting), "unacknowledged": server.unacknowledged}
    status = replace(
        MYSQL,
        dialect=server.dialect,
        identity=server.identity,
        access=Access(server.is_fenced, server.is_read_only),
        semi_sync=replace(ENFORCED, is_enabled=is_on, is_active=is_on, **counts),
        gtids=server.gtids(),
        upstream=_upstream(server),
        mode_changed=server.mode_changed,
        starts_fenced=None if hides_start else server.starts_fenced,
        boot=server.boot,
        uptime=max(0, int(server.scheduler.unix_time) - server.boot),
        scheduler_on=False,
        is_drained=server.is_drained,
        unfinished=server.is_unfinished,
        has_lossy_flush=server.has_lossy_flush,
        parallel=ParallelState("ROW", "0"),
    )
    return replace(status, **server.polled) if server.polled else status


class _Modelled:
    """The methods of `ManagedServer` that read the model directly. A real poll takes over twenty queries."""

    def poll(self, **_):
        return self.queries.ask(partial(_poll, self.queries.server), needs_accounts=True)

    def upstream(self):
        return self.queries.ask(partial(_upstream, self.queries.server))

    def behaviour(self):
        return self.queries.ask(self.queries.server.behaviour, needs_accounts=True)

    def has_shutdown_hook(self):
        return True

    def privileged_applications(self, _known):
        return {}

    def binlog_filters(self):
        return ()


class _Mariadb(_Modelled, MariadbServer):
    pass


class _Mysql(_Modelled, MysqlServer):
    def reaches(self, endpoint, timeout=None):
        timeout = timeout or RESPONSE_TIMEOUT
        network, origin = self.queries.network, self.queries.server.name
        other = network.servers[endpoint]
        is_heard = partial(network.scheduler.wait_until, lambda: network.is_heard(origin, other), timeout)
        return self.queries.ask(lambda: is_heard() and other.is_up)
