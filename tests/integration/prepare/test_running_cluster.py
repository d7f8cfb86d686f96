"""GTIDs and ``kingbus candidates`` under a running cluster, with replicas and writes."""

import json
import re
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import pymysql
import pytest
from click.testing import CliRunner
from support.jobs.adding_replicas import supervised
from support.manual.installed import trial
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.servers.stock import StockServer
from support.testbeds.fixtures import Pool

from kingbus_node.cli import main
from kingbus_node.config.loader import load
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import FilePosition, Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

RUN, CHECK = "## Run it", "## Check the result"
GTIDS, ADD = "docs/tasks/turn-gtids-on.md", "docs/tasks/add-a-candidate.md"
KILLED = 137


@pytest.fixture
def reader(pool: Pool, tmp_path) -> Iterator[Reader]:
    """Return the reader of one node, whose stock source db1 has no GTIDs, and of two empty servers."""
    names = ("db1", "db2", "db3")
    db1, db2, db3 = (pool.add(StockServer(ensure("mysql-8.4"), pool.directory / name)) for name in names)
    db1.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a SERIAL)")
    shell = Shell(tmp_path, db1)
    try:
        yield trial(shell, nodes=1, db2=db2, db3=db3)
    finally:
        shell.end()


@contextmanager
def writing(source: Server) -> Iterator[None]:
    """Insert rows during the block, and raise the first error."""
    done, errors = threading.Event(), []

    def write() -> None:
        try:
            with closing(source.connect()) as connection:
                while not done.wait(0.05):
                    connection.query("INSERT INTO shop.t VALUES ()")
        except pymysql.Error as error:
            errors.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()
    assert not errors


def failing(reader: Reader, command: str, status: int) -> str:
    return reader.type(f"status=0\n{command} || status=$?\n[ $status = {status} ]")


def modes(*servers: Server) -> list[str]:
    return [server.value("SELECT @@gtid_mode") for server in servers]


def count_logins(server: Server) -> int:
    return int(server.sql("SHOW GLOBAL STATUS LIKE 'Connections'")[0][1])


def replicas(reader: Reader) -> dict[str, bool]:
    """Return whether each replica that the cluster knows is connected."""
    return {one["id"]: one["connected"] for one in json.loads(reader.type("kingbus replicas list --all -o json"))}


def channel_settings(*servers: Server) -> list[object]:
    tables = (f"performance_schema.replication_{part}_configuration" for part in ("connection", "applier"))
    return [server.sql(f"SELECT * FROM {table}") for table in tables for server in servers]


def source_settings(reader: Reader) -> SourceSettings:
    return load(reader.shell.directory / "cluster/kingbus.yaml", {}).source


def detach(replica: Server) -> bool:
    with suppress(pymysql.OperationalError):  # the leader fences it, which can end the session after either statement
        replica.sql("STOP REPLICA", "RESET REPLICA ALL")
        return True
    return False


def prepare_until(reader: Reader, monkeypatch, statement: str) -> None:
    """Run the manual's command in this process, and end it right after `statement`."""
    run = DbaSession.run

    def dying(session, *batch, **options):
        run(session, *batch, **options)
        if statement in batch:
            raise SystemExit(KILLED)

    with monkeypatch.context() as patch:
        patch.setattr(DbaSession, "run", dying)
        patch.chdir(reader.shell.directory)
        variables = dict(line.split("=", 1) for line in reader.type("env | grep ^KINGBUS_").splitlines())
        source, replica = (f"127.0.0.1:{reader.servers[name].port}" for name in ("db1", "db2"))
        options = ["--gtids", "--replica", replica, "--defaults-file=.my.cnf"]
        result = CliRunner().invoke(main, ["source", "prepare", source, *options], env=variables)
    assert result.exit_code == KILLED, result.output


@pytest.mark.timeout(900)
@pytest.mark.long
def test_running_cluster_gets_gtids_and_candidates(reader: Reader, monkeypatch):
    db1, db2, db3 = (reader.servers[name] for name in ("db1", "db2", "db3"))
    uuid = db2.value("SELECT @@server_uuid")
    with writing(db1):
        reader.type("kingbus replicas add db2:3306 --from db1:3306")
        db2.sql("STOP REPLICA")
        wait_until(lambda: replicas(reader) == {uuid: False}, 60, "the cluster to miss db2")
        assert f"replicas forget {uuid}" in failing(reader, "kingbus source prepare db1:3306 --gtids", 3)
        assert modes(db1, db2) == ["OFF", "OFF"]
        db2.sql("START REPLICA")
        wait_until(lambda: replicas(reader) == {uuid: True}, 60, "db2 to reconnect")
        logins = count_logins(db2)
        refusal = failing(reader, "kingbus source prepare db1:3306 --gtids --replica db3:3306", 3)
        assert f"add `--replica 127.0.0.1:{db2.port}`" in refusal
        assert f"127.0.0.1:{db3.port} is no replica" in refusal
        assert count_logins(db2) == logins + 1  # the one that counts them
        assert modes(db1, db2, db3) == ["OFF", "OFF", "OFF"]
        prepare_until(reader, monkeypatch, "SET PERSIST gtid_mode = ON_PERMISSIVE")
        assert modes(db1, db2) == ["OFF_PERMISSIVE", "ON_PERMISSIVE"]
    reader.follow(GTIDS, RUN)  # on an idle source
    assert modes(db1, db2) == ["ON", "ON"]
    reader.watch(GTIDS, CHECK, until=executed_gtids(db1))

    with writing(db1):
        assert "AUTO_POSITION = 1" in reader.type("kingbus candidates add db2:3306 --dry-run")
        assert db2.value("SELECT AUTO_POSITION FROM performance_schema.replication_connection_configuration") == "0"
        reader.follow(ADD, RUN)
        reader.watch(ADD, CHECK, until="^Protected +yes$")
        assert source_settings(reader).failover.rejoin == "clean"
        db3.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a SERIAL)", "INSERT INTO shop.t VALUES (1e9)")
        assert "--replace`" in failing(reader, "kingbus candidates add db3:3306", 1)
        replace = "kingbus candidates add db3:3306 --replace"
        assert "the database shop, with 1 table\n" in failing(reader, f"{replace} </dev/null", 1)
        assert db3.sql("SELECT User FROM mysql.user WHERE User LIKE 'kingbus%'") == []
        assert (db3.value("SELECT a FROM shop.t"), len(source_settings(reader).servers)) == (10**9, 2)
        db3.sql("CREATE USER kingbus IDENTIFIED BY 'from before a rotation'")
        with supervised(db3):  # from here on, the leader must not rejoin a server that the test has detached
            assert "gets a copy of" in reader.type(f"{replace} --yes --rejoin manual")
    for server in (db2, db3):
        wait_caught_up(db1, server)
        assert server.sql("SELECT * FROM shop.t") == db1.sql("SELECT * FROM shop.t")

    reader.type("kingbus candidates add db2:3306 --zone west --priority 10 --manual-only")
    assert re.search(rf"(?m)^\S+:{db2.port} +\w+, manual only +10 ", reader.type("kingbus source primary"))
    assert "west" in reader.type("cat cluster/kingbus.yaml")
    assert "eats is a new zone" in reader.type("kingbus candidates add db1:3306 --zone eats --priority 3")
    assert {one.port: priority for one, priority in source_settings(reader).failover.priorities.items()}[db1.port] == 3
    listed = source_settings(reader).servers
    assert "is already listed as" in failing(reader, f"kingbus candidates add localhost:{db2.port} --priority 5", 1)
    assert source_settings(reader).servers == listed

    assert "is the source" in failing(reader, "kingbus candidates retire db1:3306", 1)
    reader.type("kingbus source promote db3:3306")
    uuid = db1.value("SELECT @@server_uuid")
    wait_until(lambda: replicas(reader).get(uuid), 60, "db1 to be a replica")
    wait_until(lambda: detach(db1), 60, "db1 to be detached")
    wait_until(lambda: replicas(reader).get(uuid) is False, 60, "the cluster to miss db1")
    wait_until(lambda: '"closed"' in reader.type("kingbus source primary -o json"), 60, "the leader to fence db1")
    retired = json.loads(reader.type("kingbus candidates retire db1:3306 -o json 2>steps"))
    assert (retired["action"], retired["replica"], len(retired["candidates"])) == ("retired", False, 1)
    assert db1.sql("SELECT @@offline_mode, @@super_read_only") == [(1, 1)]
    assert uuid not in replicas(reader)
    output = reader.type("kingbus candidates retire db2:3306")
    assert "no candidate is left" in output
    db2.sql(*output.partition("run there: ")[2].partition(";\n")[0].split("; "))
    assert db2.sql("SELECT User FROM mysql.user WHERE User LIKE 'kingbus%'") == []
    assert db2.value("SELECT @@super_read_only") == 1
    assert db2.sql("SELECT 1 FROM performance_schema.persisted_variables WHERE VARIABLE_NAME = 'offline_mode'") == []
    assert [one.port for one in source_settings(reader).servers] == [db3.port]
    assert not re.search("placement|priorities|manual_only", reader.type("cat cluster/kingbus.yaml"))

    added = json.loads(reader.type("kingbus candidates add db1:3306 -o json 2>steps"))  # it has data, but no channel
    assert (added["promotable"], added["protected"], added["work_left"]) == (True, True, [])
    db3.sql("INSERT INTO shop.t VALUES ()")
    for server in (db1, db2):
        wait_caught_up(db3, server)

    db2.sql("STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL read_only = OFF")
    assert "may be in use" in failing(reader, "kingbus candidates add db2:3306", 1)
    db2.sql("INSERT INTO shop.t VALUES (1e9)")
    assert "that the cluster lacks" in failing(reader, "kingbus candidates add db2:3306 --replace --yes", 1)
    assert (db2.value("SELECT MAX(a) FROM shop.t"), len(source_settings(reader).servers)) == (10**9, 2)

    reader.type("rm cluster/failover-off-*.sql")  # as on another machine
    db1.stop()
    with writing(db3):
        assert "when it is back" in failing(reader, "kingbus failover off --yes", 3)
    assert db3.value("SELECT @@rpl_semi_sync_source_enabled") == 0
    db1.start()
    assert "Failover is off, and" in reader.type("kingbus failover off")
    fences = "SELECT VARIABLE_NAME FROM performance_schema.persisted_variables WHERE VARIABLE_NAME RLIKE 'offl|only'"
    assert (db3.sql(fences), db1.sql("SELECT @@offline_mode, @@super_read_only")) == ([], [(0, 1)])
    assert ("offline_mode",) not in db1.sql(fences)
    assert (source_settings(reader).semi_sync, len(source_settings(reader).servers)) == (False, 1)


@pytest.mark.timeout(900)
@pytest.mark.long
def test_gtids_reach_a_chained_and_a_delayed_replica(reader: Reader, pool: Pool):
    db1, middle, chained = (reader.servers[name] for name in ("db1", "db2", "db3"))
    delayed = reader.servers["db4"] = pool.add(StockServer(ensure("mysql-8.4"), pool.directory / "db4"))
    servers = db1, middle, chained, delayed
    for name in ("db2", "db3", "db4"):
        reader.type(f"kingbus replicas add {name}:3306 --from db1:3306")
    file, position, *_ = middle.sql("SHOW BINARY LOG STATUS")[0]
    password = (reader.shell.directory / "cluster/source.password").read_text().strip()
    # The cluster's own account must not make a replica pass for the cluster.
    replicate(chained, Upstream(middle.port, "kingbus", password), FilePosition(file, position))
    uuid = chained.value("SELECT @@server_uuid")
    wait_until(lambda: replicas(reader)[uuid] is False, 60, "the cluster to miss db3")
    reader.type(f"kingbus replicas forget {uuid}")
    wait_until(lambda: middle.sql("SHOW REPLICAS") and has_connected(chained), 60, "db3 to connect to db2")
    set_delay(delayed, 3600)
    wait_until(lambda: has_connected(delayed), 60, "db4 to reconnect")
    before = channel_settings(middle, chained, delayed)

    command = "kingbus source prepare db1:3306 --gtids --replica db2:3306 --replica db4:3306"
    with writing(db1):
        assert f"127.0.0.1:{middle.port} has a replica with server_id" in failing(reader, command, 3)
        assert "is a delayed replica" in failing(reader, "kingbus candidates add db4:3306", 1)
        assert modes(*servers) == ["OFF"] * 4
        assert "is delayed, so it keeps" in reader.type(f"{command} --replica db3:3306")
    assert modes(*servers) == ["ON", "ON", "ON", "ON_PERMISSIVE"]
    assert channel_settings(middle, chained, delayed) == before
    finish = "kingbus source prepare db1:3306 --gtids --replica db4:3306"
    assert "is delayed, so it keeps" in reader.type(finish)
    assert (delayed.value("SELECT COUNT(*) FROM shop.t"), has_connected(delayed)) == (0, True)

    set_delay(delayed, 1)  # it deletes its relay log, so the cluster must send the transactions without a GTID again
    wait_caught_up(db1, delayed)
    reader.type(finish)
    assert modes(delayed) == ["ON"]
    db1.sql("INSERT INTO shop.t VALUES ()")
    for server in servers[1:]:
        wait_caught_up(db1, server)
        assert server.sql("SELECT * FROM shop.t") == db1.sql("SELECT * FROM shop.t")


def set_delay(replica: Server, seconds: int) -> None:
    replica.sql("STOP REPLICA", f"CHANGE REPLICATION SOURCE TO SOURCE_DELAY = {seconds}", "START REPLICA")


def has_connected(replica: Server) -> bool:
    (row,) = replica.table("SHOW REPLICA STATUS")
    return (row["Replica_IO_Running"], row["Replica_SQL_Running"]) == ("Yes", "Yes")
