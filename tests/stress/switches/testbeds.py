"""The servers and three nodes of a run, with failover off or on, and the ways to change their source."""

import threading
from contextlib import contextmanager, nullcontext

import yaml
from clients.recipes import NODE_PASSWORD, SOURCE_PASSWORD, USER
from support.commands import kingbus
from support.failover.testbed import FailoverEnv
from support.servers.query_accounts import set_up_account
from support.servers.switching import follow, promote, restart_receiver

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.managed import accounts
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from stress.switches import writes
from stress.switches.draws import Change, Failover, Lag

_QUERY_ACCOUNT = "queries"
_OPTIONS = {
    "binlog-row-metadata": "FULL",  # python-mysql-replication takes the column names from it
    "loose-mysql-native-password": "ON",  # ZongJi has no other plugin
    "event-scheduler": "OFF",  # MySQL's shutdown would wait for it
}
_AUTOMATIC_WAITS = {"after": "4s", "crashed_after": "1s"}  # repeated crashes get the longer wait


class Testbed:
    """A cluster, the servers that can be its source, and a real replica of the cluster that is never restarted.

    The replica reads from `steady_node`, which is never killed or paused, through `replica_proxy`.
    """

    def __init__(self, pool, plan, servers, cluster, random):
        self._servers = servers
        self._random = random
        self.source = servers[0]
        self.cluster = cluster
        self.steady_node = cluster.nodes[0]
        self.replica_proxy = pool.proxy(self.steady_node.port)
        self.replica = pool.server(plan.release, _server_options(plan))
        _create_client_account(self.replica)
        replicate(self.replica, Upstream(self.replica_proxy.port), random.choice([None, FilePosition()]))
        set_up_account(self.source, _QUERY_ACCOUNT, SOURCE_PASSWORD)
        writes.create_tables(self.source)
        for server in self._others():
            wait_caught_up(self.source, server)
        for server in servers:
            writes.renumber_tables(server, random)

    def change(self, change, *, under_load):
        """Make the change, and return once `source` takes writes."""
        raise NotImplementedError

    def close(self):
        """Release whatever the pool does not own."""

    @contextmanager
    def lagging(self, lag):
        """Keep new transactions from a follower or from the cluster inside the context."""
        if lag is Lag.FOLLOWER:
            follower = self.cluster.followers(self.cluster.wait_leader())[-1]  # never the first, steady node
            follower.pause()
            try:
                yield
            finally:
                follower.resume()
        elif lag is Lag.CLUSTER:
            kingbus(self.steady_node, "source", "stop")
            yield
            kingbus(self.steady_node, "source", "start")
        else:
            yield

    def _others(self):
        return [server for server in self._servers if server is not self.source]

    def _load(self, server, under_load):
        return writes.in_background(server, self._random) if under_load else nullcontext()

    def _restart(self, change, under_load):
        with self._load(self.source, under_load):
            if change is Change.RESTART:
                self.source.stop()
            else:
                self.source.kill()
        self.source.start()


class SwitchingTestbed(Testbed):
    """Failover is off. An administrator promotes one of three servers, and runs `kingbus source switch`."""

    def __init__(self, pool, plan, random):
        servers = [pool.server(plan.release, _server_options(plan)) for _ in range(3)]
        source = servers[0]
        source.sql(*accounts(source.binaries))
        for server in servers[1:]:
            follow(server, source)
        super().__init__(pool, plan, servers, pool.cluster(source, 3, _node_settings(pool.directory)), random)

    def change(self, change, *, under_load):
        if change in (Change.RESTART, Change.CRASH):
            self._restart(change, under_load)
            for server in self._others():
                restart_receiver(server)
            return
        self._promote(self._random.choice(self._others()))
        if change is Change.FLUSH_AND_SWITCH:  # otherwise the first file has a gap
            self.source.sql("FLUSH LOCAL BINARY LOGS")
        command = ("source", "switch", f"127.0.0.1:{self.source.port}")
        with self._load(self.source, under_load):
            if change is Change.SWITCH_AND_KILL:
                self._run_and_kill_leader(command)
            else:
                kingbus(self.steady_node, *command)

    def _promote(self, new):
        for server in self._others():
            wait_caught_up(self.source, server)
        promote(new)
        self.source = new
        for server in self._others():
            follow(server, new)

    def _run_and_kill_leader(self, command):
        if self.cluster.wait_leader() is self.steady_node:
            self.steady_node.command("POST", "/v1/leader/transfer", {})
        leader = self.cluster.wait_leader(other_than=self.steady_node)
        killer = threading.Timer(self._random.uniform(0, 0.6), leader.kill)
        killer.start()
        done = kingbus(self.steady_node, *command, check=False)
        killer.join()
        leader.launch()
        if "the leader was lost while" in done.stderr:  # by design, only the administrator repeats a command
            done = kingbus(self.steady_node, *command, check=False)
        assert done.returncode == 0, done.stderr
        self.cluster.wait_ready()


class PromotingTestbed(Testbed):
    """Failover is on, and the source alternates between two servers."""

    def __init__(self, pool, plan, random):
        def start_cluster(source, size, settings):
            return pool.cluster(source, size, settings | _node_settings(pool.directory))

        is_automatic = plan.failover is Failover.AUTOMATIC
        self._stage = FailoverEnv.start(
            pool,
            plan.release,
            pool.directory / "failover",
            mode=plan.failover.value,
            failover=_AUTOMATIC_WAITS if is_automatic else None,
            shows_crashes=is_automatic,
            options=_server_options(plan),
            start_cluster=start_cluster,
        )
        super().__init__(pool, plan, self._stage.servers, self._stage.cluster, random)

    def change(self, change, *, under_load):
        old = self.source
        if change is Change.SWITCHOVER:
            self._stage.wait_protected()
            with self._load(old, under_load):
                self._promote()
        elif change in (Change.FAILOVER, Change.AUTOMATIC_FAILOVER):
            self._stage.wait_protected()
            old.kill()  # without load, because `make failover` covers errant transactions
            if change is Change.FAILOVER:
                self._promote()
            else:
                self.source = self._stage.wait_source(other_than=old)
            self._stage.rejoin(old)
        else:
            self._restart(change, under_load)
        wait_until(self._is_writable, 90, "the source to be writable", found=self._stage.view)

    def _is_writable(self):
        return self.source.value("SELECT @@read_only") == 0

    def _promote(self):
        (new,) = self._others()
        kingbus(self.steady_node, "source", "promote", self._stage.name(new))
        self.source = new

    def close(self):
        self._stage.close()


def _server_options(plan):
    return _OPTIONS | ({"binlog-transaction-compression": "ON"} if plan.compresses else {})


def _node_settings(directory):
    """Return the nodes' settings, and write their users file."""
    client = {
        "user": USER,
        "password": NODE_PASSWORD,
        "plugins": ["mysql_native_password"],
        "query_as": {"user": _QUERY_ACCOUNT, "password": SOURCE_PASSWORD},
    }
    users = directory / "users.yaml"
    users.touch(mode=0o600)
    users.write_text(yaml.safe_dump([{"user": REPLICATION_USER, "password": REPLICATION_PASSWORD}, client]))
    # With the default timeout, a slow election on a busy machine would rightly end every dump.
    return {"serve": {"users_file": str(users)}, "raft": {"isolation_timeout": "60s"}}


def _create_client_account(replica):
    plugin = "WITH mysql_native_password" if replica.flavor is Flavor.MYSQL else ""
    replica.sql(
        "SET sql_log_bin = 0",
        f"CREATE USER {USER} IDENTIFIED {plugin} BY '{NODE_PASSWORD}'",
        f"GRANT SELECT, SHOW VIEW, REPLICATION SLAVE, REPLICATION CLIENT, PROCESS ON *.* TO {USER}",
    )
