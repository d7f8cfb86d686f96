"""MariaDB servers with the cluster's GTIDs are told apart by their transactions."""

from contextlib import closing

import pytest
from support.jobs.adding_replicas import Shop, reason_of
from support.jobs.archives import last_gtid
from support.jobs.restoring_into import reason
from support.testbeds.fixtures import Pool

from kingbus_node.archive.ranges import end_state
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.config.loader import load_archive_config
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.jobs.copies.history import History, check_archive_history
from kingbus_node.util.addresses import Address


def write(server: Server, shard: str) -> None:
    server.sql(
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, shard TEXT)",
        *(f"INSERT INTO d.t VALUES ({number}, '{shard}')" for number in range(40)),
        "CREATE TABLE d.copy SELECT * FROM d.t",
        "UPDATE d.t SET shard = 'é' WHERE id < 0",
        "DROP TABLE d.copy",
        "SET binlog_format = ROW",
        "BEGIN",
        "UPDATE d.t SET shard = 'é' WHERE id = 1",
        "DELETE FROM d.t WHERE id = 2",
        "COMMIT",
    )


class Shards(Shop):
    """A source that logs statements, its replica that logs rows, one that logs nothing, and another shard's replica."""

    def __init__(self, pool: Pool, release: str) -> None:
        super().__init__(pool, release, logged=False, options={"binlog-format": "STATEMENT"})
        self.replica = pool.server(release, {"binlog-format": "ROW", "binlog-row-image": "MINIMAL"})
        self.silent = pool.server(release, {"skip-log-bin": None})
        self.stranger = pool.server(release)
        write(self.source, "ours")
        self.stranger.sql(f"SET GLOBAL server_id = {self.source.server_id}")
        write(self.stranger, "theirs")
        self.stranger.sql(f"SET GLOBAL server_id = {self.stranger.server_id}")
        self.source.sql("INSERT INTO d.t VALUES (-1, 'ours')")
        for server in (self.replica, self.silent):
            replicate(server, Upstream(self.source.port))
            wait_caught_up(self.source, server)
        for server in (self.source, self.replica, self.silent, self.stranger):
            grant = "GRANT SELECT, BINLOG MONITOR, SLAVE MONITOR ON *.* TO lister"
            server.sql("SET sql_log_bin = 0", "CREATE USER lister", grant)
        self.archive()

    def history(self, server: Server, user: str = "root") -> History:
        catalog = open_archive(load_archive_config(self.config).archive)
        return check_archive_history(catalog, end_state(catalog), Login(user), Address("127.0.0.1", server.port))


@pytest.fixture(scope="module", params=["mariadb-10.11", pytest.param("mariadb-11.8", marks=pytest.mark.long)])
def shards(request: pytest.FixtureRequest, module_pool: Pool):
    yield Shards(module_pool, request.param)
    module_pool.close()


@pytest.mark.parametrize("user", ["root", "lister"])
def test_only_servers_with_the_logs_transactions_are_proven(shards: Shards, user: str) -> None:
    for server in (shards.source, shards.replica, shards.silent):
        assert shards.history(server, user) is History.PROVEN
    assert reason(shards.history, shards.stranger, user) is Reason.POSITION


def test_other_shard_is_refused_as_donor_and_as_target(shards: Shards, pool: Pool) -> None:
    new = pool.server(shards.release, {"server-id": 99})
    refused = shards.try_add(new, *shards.dumping(shards.stranger))
    assert reason_of(refused) is Reason.POSITION
    assert "another transaction" in str(refused.exception)
    assert "Only its GTIDs" not in shards.add(new, *shards.dumping(shards.replica), "--dry-run").output
    assert reason(shards.restore, shards.stranger) is Reason.POSITION
    assert shards.stranger.sql("SELECT * FROM d.t WHERE id = -1") == []

    # As after a load by hand, it has a position and no binlog.
    new.sql("SET sql_log_bin = 0", "CREATE DATABASE d", "CREATE TABLE d.t (id INT)")
    new.sql(f"SET GLOBAL gtid_slave_pos = '{last_gtid(shards.source, -1)}'")
    assert shards.history(new) is History.UNPROVEN
    assert shards.restore(new, dry_run=True).dump is None
    with closing(new.connect(database="d")):
        assert reason(shards.restore, new) is Reason.IN_USE

    new.sql("SET GLOBAL gtid_slave_pos = ''", "INSERT INTO d.t VALUES (1)")
    assert reason(shards.history, new) is Reason.POSITION
