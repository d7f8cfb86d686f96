"""Point-in-time recovery of real servers from a real object store, with the SQL script of `kingbus restore --sql`.

A restore that would silently produce wrong data is refused.
"""

import copy
import re
import shutil
from datetime import datetime
from pathlib import Path

import pytest
import yaml
from support.jobs.archives import (
    TINY_STORAGE,
    last_gtid,
    restoring,
    verify_archive,
    wait_applied,
    wait_archived,
    wait_gtids_archived,
)
from support.manual.shell import Shell
from support.nodes.processes import NodeProcess
from support.object_stores.object_store import ObjectStore
from support.servers.switching import promote, purge, start_candidate, switch_to
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Options, Server, connect
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until

EVERYTHING = "-h source --all-databases --single-transaction --routines --events"
DUMP = {
    Flavor.MYSQL: (f"mysqldump {EVERYTHING} --set-gtid-purged=ON > backup.sql", "mysql -h restored < backup.sql"),
    Flavor.MARIADB: (
        f"mariadb-dump {EVERYTHING} --master-data --gtid > backup.sql",
        "mariadb -h restored --init-command='SET sql_log_bin = 0' < backup.sql",
    ),
}
"""The commands that write a dump, and that load it."""
CLONE = """mysql -h source -e "INSTALL PLUGIN clone SONAME 'mysql_clone.so'"
mysql -h source -e "CLONE LOCAL DATA DIRECTORY = '/backup/mysql'"
"""
REPLAY = """replay() (
  folder=$(mktemp -d) || exit
  kingbus restore --config kingbus.yaml --sql "$folder/restore.sql" "$@" &
  trap 'kill $! 2>/dev/null && wait $! || true; rm -r "$folder"' EXIT
  until [ -e "$folder/restore.sql" ]; do kill -0 $! 2>/dev/null || exit; sleep 1; done
  mysql -h restored < "$folder/restore.sql"
)"""


def run_recipe(directory: Path, text: str, server: Server) -> str:
    """Run commands with local addresses and directories, in a shell that defines `replay`."""
    port, shell = ReservedPort(), Shell(directory, server)
    text = f"{REPLAY}\n{text}".replace("/var/lib/mysql", str(server.data))
    text = re.sub(r"-h (source|restored|127.0.0.1)", f"--no-defaults -h 127.0.0.1 -P {server.port} -u root", text)
    text = text.replace("--sql", f"--listen 127.0.0.1:{port.number} --sql")
    try:
        return shell.run(re.sub(r"^ *mysql ", f"{server.flavor} ", text, flags=re.MULTILINE))
    finally:
        shell.end()


def refusal(directory: Path, server: Server, end: str = "") -> str:
    """Run `replay`, which must fail, and return its errors without the statement that a client may quote."""
    before = executed_gtids(server)
    output = run_recipe(directory, f"! replay {end}", server)
    assert executed_gtids(server) == before
    return "\n".join(re.findall(r"^(?:ERROR|Error).*", output, flags=re.MULTILINE))


def archiving(pool: Pool, source: Server) -> NodeProcess:
    """Start a node whose archive `replay` finds in the pool's directory."""
    (pool.directory / "bucket").mkdir()
    settings = {"archive": {"url": f"file://{pool.directory}/bucket", "interval": "100ms"}}
    (pool.directory / "kingbus.yaml").write_text(yaml.safe_dump(settings))
    node = pool.node(source, settings)
    wait_archived(node)  # the commit time of a MariaDB transaction is known only if the archive was already running
    return node


class Accident:
    """A history of backups, inserts, a DROP TABLE, more inserts and a purge, after which source and node are lost."""

    def __init__(self, pool: Pool, store: ObjectStore, flavor: Flavor) -> None:
        self.flavor = flavor
        self.directory = pool.directory / flavor
        self.directory.mkdir()
        self.source = source = pool.server(SOURCE[flavor])
        source.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)", "CREATE TABLE shop.log (id SERIAL)")
        source.stop()
        shutil.copytree(source.data, self.directory / "cold")
        source.start()
        archive = store.settings(url=f"s3://binlogs/accident-{flavor}")
        (self.directory / "kingbus.yaml").write_text(yaml.safe_dump({"archive": archive}))
        self.node = pool.node(source, {"archive": archive, "storage": TINY_STORAGE})
        self._write("orders")
        self.type(DUMP[flavor][0], source)
        if flavor is Flavor.MYSQL:
            self.type(CLONE, source, "clone")
        self._write("orders")
        self._write("log")
        self.target_time, self.gtids, self.sums_before = str(datetime.now()), executed_gtids(source), table_sums(source)
        source.sql("DROP TABLE shop.orders")
        self.drop = last_gtid(source)
        self._write("log")
        with connect(self.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD) as connection:
            connection.query(f"PURGE BINARY LOGS TO '{source.binary_logs()[-1]}'")
        self._write("log")
        self.sums_after = table_sums(source)
        self.node.kill()
        source.kill()

    def _write(self, table: str) -> None:
        self.source.sql("FLUSH BINARY LOGS", *[f"INSERT INTO shop.{table} VALUES ()"] * 5)
        wait_gtids_archived(self.source, self.node)

    def type(self, text: str, server: Server, backup: str = "") -> str:
        return run_recipe(self.directory, text.replace("/backup/mysql", str(self.directory / backup)), server)

    def server(self, directory: Path, options: Options | None = None) -> Server:
        """Return a new server that is not started yet."""
        return Server(self.source.binaries, directory, server_id=77, options=options)

    def replay(self, server: Server) -> None:
        recipe = f"replay --until '{self.target_time}'"
        self.type(f"export LC_ALL=C\n{recipe}", server)  # as in cron or a container: the client chooses latin1
        assert (table_sums(server), executed_gtids(server), status(server)) == (self.sums_before, self.gtids, None)


@pytest.fixture(scope="module")
def mysql(module_pool: Pool, store: ObjectStore) -> Accident:
    return Accident(module_pool, store, Flavor.MYSQL)


@pytest.fixture(scope="module")
def mariadb(module_pool: Pool, store: ObjectStore) -> Accident:
    return Accident(module_pool, store, Flavor.MARIADB)


@pytest.fixture
def accident(request: pytest.FixtureRequest, flavor: Flavor) -> Accident:
    found: Accident = request.getfixturevalue(flavor.value)
    return found


@pytest.fixture
def loaded(accident: Accident, pool: Pool) -> Server:
    """Return a server with the dump loaded."""
    server = pool.add(accident.server(pool.directory))
    accident.type(DUMP[accident.flavor][1], server)
    return server


def wait_logged(log: Path, what: str) -> None:
    wait_until(lambda: what in log.read_text(), 60, repr(what), found=log.read_text)


@pytest.mark.long(but="mariadb")
def test_restore_from_dump(accident: Accident, loaded: Server) -> None:
    accident.replay(loaded)


@pytest.mark.long(but="mysql")
def test_replay_refuses_server_that_does_not_match_archive(pool: Pool, flavor: Flavor) -> None:
    source, server = pool.server(SOURCE[flavor]), pool.server(SOURCE[flavor])
    source.sql("CREATE DATABASE purged")
    purge(source)
    node = archiving(pool, source)
    source.sql("CREATE DATABASE shop", "DROP DATABASE shop")
    wait_gtids_archived(source, node)
    (pool.directory / "restore.sql").write_text("DO 'of an earlier restore'")
    if flavor is Flavor.MYSQL:
        assert "This server has server_uuid" in refusal(pool.directory, source)
        assert "binlogs that were purged" in refusal(pool.directory, server)
    else:
        assert "This server is not at the restore target" in refusal(pool.directory, server)
        assert "1236" in str(status(server))
    run_recipe(pool.directory, DUMP[flavor][0], source)
    run_recipe(pool.directory, DUMP[flavor][1], server)
    assert "the archive begins after that time" in refusal(pool.directory, server, "--until 48h")
    assert "past the end" in refusal(pool.directory, server, f"--before-gtid {last_gtid(source)}")
    server.sql(f"SET GLOBAL server_id = {source.server_id}")
    assert "This server has server_id" in refusal(pool.directory, server)
    other = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1"  # from a source that is not in the archive
    more = (
        f"gtid_purged = '+{other}'" if flavor is Flavor.MYSQL else f"gtid_slave_pos = '{executed_gtids(source)},5-5-1'"
    )
    server.sql(f"SET GLOBAL server_id = {server.server_id}", f"SET GLOBAL {more}")
    assert "past the end" in refusal(pool.directory, server)
    if flavor is Flavor.MYSQL:
        server.sql("CREATE DATABASE its_own")
        client = f"""mysql() {{ command mysql "$@" --init-command="SET @besides = '{other}'"; }}"""
        run_recipe(pool.directory, f"{client}; replay", server)


@pytest.mark.long
def test_replay_that_would_make_up_values_is_refused_unless_accepted(pool: Pool, flavor: Flavor) -> None:
    source, server = pool.server(SOURCE[flavor]), pool.server(SOURCE[flavor])
    node = archiving(pool, source)
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.link (n INT)")
    run_recipe(pool.directory, DUMP[flavor][0], source)
    run_recipe(pool.directory, DUMP[flavor][1], server)
    source.sql("INSERT INTO shop.link VALUES (1)", "ALTER TABLE shop.link ADD id SERIAL")
    numbering = last_gtid(source)
    wait_gtids_archived(source, node)
    assert f"Rows may differ after {numbering}" in refusal(pool.directory, server)
    run_recipe(pool.directory, f"replay --before-gtid {numbering}", server)
    client = f"""{flavor}() {{ command {flavor} "$@" --init-command="SET @accept_differences = 1"; }}"""
    run_recipe(pool.directory, f"{client}; replay", server)
    source.sql("INSERT INTO shop.link (n) VALUES (2)")
    wait_gtids_archived(source, node)
    run_recipe(pool.directory, "replay", server)  # the server has passed the statement
    assert table_sums(server) == table_sums(source)


def test_restore_with_deleted_domain_and_out_of_order_sequence_numbers(pool: Pool) -> None:
    source, server = (pool.server(SOURCE[Flavor.MARIADB]) for _ in range(2))
    node, row = archiving(pool, source), "INSERT INTO shop.orders VALUES ()"
    dump, load = DUMP[Flavor.MARIADB]
    source.sql("SET GLOBAL gtid_strict_mode = 0", "CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)")
    run_recipe(pool.directory, dump.replace("backup", "before"), source)
    source.sql("SET gtid_domain_id = 7", row, row, "SET gtid_domain_id = 0", "DELETE FROM shop.orders LIMIT 1")
    wait_gtids_archived(source, node)
    purge(source)
    source.sql("FLUSH BINARY LOGS DELETE_DOMAIN_ID = (7)")
    run_recipe(pool.directory, dump.replace("backup", "unclear"), source)
    source.sql(row)
    run_recipe(pool.directory, dump.replace("backup", "after"), source)
    source.sql(row, "FLUSH BINARY LOGS", *[row] * 50, "SET server_id = 999, gtid_seq_no = 2", row)
    wait_until(lambda: "0-999-2" in node.executed_gtids(), 60, "the node to have all")
    wait_archived(node)
    run_recipe(pool.directory, load.replace("backup", "unclear"), server)
    assert f"add 7-{source.server_id}-2 to" in refusal(pool.directory, server)
    for backup in ("before", "after"):
        server.sql("SET GLOBAL gtid_strict_mode = 0", "RESET MASTER")
        run_recipe(pool.directory, f"{load.replace('backup', backup)}\nreplay", server)
        assert table_sums(server) == table_sums(source)
        assert f"-{server.server_id}-" not in str(server.value("SELECT @@gtid_binlog_state"))


@pytest.mark.long
def test_mariadb_replay_waits_while_connecting_and_fails_when_stopped(mariadb: Accident, pool: Pool) -> None:
    server = pool.add(mariadb.server(pool.directory))
    script = """sed -E 's/PORT=[0-9]+/PORT=1/' restore.sql | mariadb -h restored &
        until mariadb -h restored -e 'SHOW SLAVE STATUS' | grep -q Connecting; do sleep 0.1; done
        sleep 2; kill -0 $!
        mariadb -h restored -e 'STOP SLAVE SQL_THREAD'; ! wait $!"""
    with restoring(mariadb.node, pool.directory / "restore.log", f"--sql={pool.directory}/restore.sql"):
        assert "PASSWORD" not in run_recipe(pool.directory, script, server)


def test_sql_file_is_private_and_removed_on_exit(mariadb: Accident, tmp_path: Path) -> None:
    sql = tmp_path / "restore.sql"
    (tmp_path / "restore.sql.tmp").symlink_to(tmp_path / "theirs")
    with restoring(mariadb.node, tmp_path / "restore.log", f"--sql={sql}"):
        assert sql.lstat().st_mode == 0o100600
    assert {file.name for file in tmp_path.iterdir()} == {"restore.log", "restore.sql.tmp"}


@pytest.mark.parametrize(("flavor", "backup"), [*((one, "cold") for one in Flavor), (Flavor.MYSQL, "clone")])
@pytest.mark.long
def test_restore_from_cold_copy_or_clone(accident: Accident, pool: Pool, backup: str) -> None:
    server = accident.server(pool.directory)
    accident.type("cp -a /backup/mysql/. /var/lib/mysql; rm -f /var/lib/mysql/auto.cnf", server, backup)
    pool.add(server)
    if accident.flavor is Flavor.MARIADB:
        server.sql("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
    accident.replay(server)


@pytest.mark.long(but="mariadb")
def test_restore_skips_drop_table_and_applies_purged_binlogs(accident: Accident, loaded: Server) -> None:
    if accident.flavor is Flavor.MYSQL:
        loaded.sql(f"SET gtid_next = '{accident.drop}'", "BEGIN", "COMMIT")
    else:
        accident.type(f"replay --before-gtid {accident.drop}", loaded)
        loaded.sql(f"SET GLOBAL gtid_slave_pos = '{accident.drop}'")
    accident.type("replay", loaded)
    assert table_sums(loaded) == accident.sums_before | accident.sums_after


def test_restore_needs_only_the_archive_config_section(mariadb: Accident, tmp_path: Path) -> None:
    output = mariadb.type("kingbus archive verify --config kingbus.yaml", mariadb.source)
    assert re.fullmatch(r"Can be restored: any backup, .*\nRead .*: no problems.\n", output), output
    node, log = copy.copy(mariadb.node), tmp_path / "restore.log"
    node.directory = mariadb.directory
    with restoring(node, log, "--until=0s") as port:
        assert "The archive ends at 2" in log.read_text()
        user, password = re.findall(r"_(?:USER|PASSWORD)='(\w+)'", log.read_text())
        connect(port, user=user, password=password).close()


@pytest.mark.long(but="mariadb")
def test_source_server_id_is_refused_and_restart_stops_at_target(accident: Accident, pool: Pool) -> None:
    server, log = pool.add(accident.server(pool.directory)), pool.directory / "restore.log"
    server.sql(f"SET GLOBAL server_id = {accident.source.server_id}")
    with restoring(accident.node, log, "--before-gtid", accident.drop) as port:
        replicate(server, Upstream(port))
        wait_logged(log, "set another server_id in its my.cnf")
        for number in (78, 79):
            server.stop()
            server.server_id = number
            server.start()
            wait_logged(log, f"(server_id {number}): has received everything")
            wait_applied(server, accident.gtids)
            assert table_sums(server) == accident.sums_before


def test_server_uuid_of_any_source_is_refused(pool: Pool, store: ObjectStore) -> None:
    first = Chain.start(pool, Flavor.MYSQL, settings={"archive": store.settings(url="s3://binlogs/twins")})
    early, log = last_gtid(first.source), pool.directory / "restore.log"
    second = switch_to(first, start_candidate(first))
    second.workload.small(1)
    second.wait_node()
    wait_archived(second.node)
    for end in ([], ["--until-gtid", early]):  # a past and the current source; then the current and a future one
        with restoring(second.node, log, *end) as port:
            for twin in (first.source, second.source):
                replicate(twin, Upstream(port))
                wait_logged(log, f"This server has server_uuid {twin.value('SELECT @@server_uuid')!s}")
    newer = pool.server(SOURCE[Flavor.MYSQL])
    newer.sql(f"SET GLOBAL gtid_purged = '{second.source.value('SELECT @@server_uuid')!s}:1'")
    with restoring(second.node, log, "--until-gtid", early) as port:
        replicate(newer, Upstream(port))
        wait_logged(log, "past the end")


def test_archive_gap_is_reported_and_blocks_only_older_backups(pool: Pool) -> None:
    bucket, log = pool.directory / "bucket", pool.directory / "restore.log"
    bucket.mkdir()
    chain = Chain.start(pool, Flavor.MARIADB, settings={"archive": {"url": f"file://{bucket}", "interval": "100ms"}})
    for _ in range(2):
        chain.workload.small(1)
        wait_gtids_archived(chain.source, chain.node)
    lost = max(bucket.glob("*/0*"))
    chain.workload.flush_logs()
    newer, older = chain.replica(), pool.server(SOURCE[Flavor.MARIADB])
    chain.converge(newer)
    newer.sql("STOP SLAVE")
    chain.workload.small(1)
    wait_gtids_archived(chain.source, chain.node)
    chain.node.kill()
    lost.unlink()
    found = verify_archive(chain.node)
    assert (found.returncode, found.stdout.count("Can be restored")) == (1, 2), found
    with restoring(chain.node, log) as port:
        replicate(older, Upstream(port))
        wait_logged(log, f"Backups from before {chain.source.binary_logs()[-1]} are refused")
        wait_until(lambda: (now := status(older)) and "1236" in now.broken, 60, "its refusal", found=log.read_text)
        replicate(newer, Upstream(port))
        wait_applied(newer, executed_gtids(chain.source))
        assert table_sums(newer) == table_sums(chain.source)


@pytest.mark.long
def test_restore_reports_store_outage_and_retries(pool: Pool, store: ObjectStore) -> None:
    line, log = pool.proxy(store.port), pool.directory / "restore.log"
    chain = Chain.start(pool, Flavor.MARIADB, settings={"archive": store.settings(line.port, url="s3://binlogs/away")})
    for _ in range(8):  # more objects than are prefetched
        chain.workload.small(1)
        wait_gtids_archived(chain.source, chain.node)
    server = pool.server(SOURCE[Flavor.MARIADB])
    with restoring(chain.node, log) as port:
        line.target_port = 1  # a closed port
        line.cut_now()
        replicate(server, Upstream(port))
        wait_logged(log, "wait and retry")
        line.target_port = store.port
        wait_applied(server, executed_gtids(chain.source))


def test_backup_without_an_older_domain_is_refused(pool: Pool) -> None:
    source, server = (pool.server(SOURCE[Flavor.MARIADB]) for _ in range(2))
    node = archiving(pool, source)
    for number, domain in enumerate((0, 7, 0, 7)):
        source.sql(f"SET gtid_domain_id = {domain}", f"CREATE DATABASE d{number}")
        wait_gtids_archived(source, node)
    server.sql(f"SET GLOBAL gtid_slave_pos = '0-{source.server_id}-2'")
    assert "lacks the older domain 7" in refusal(pool.directory, server)


@pytest.mark.long(but="mysql")
def test_transactions_given_up_by_forced_switch_are_not_applied(pool: Pool, flavor: Flavor) -> None:
    old, new, server = (pool.server(SOURCE[flavor]) for _ in range(3))
    node, (dump, load) = archiving(pool, old), DUMP[flavor]
    replicate(new, Upstream(old.port))
    old.sql("CREATE DATABASE shop", "CREATE TABLE shop.stock (id INT PRIMARY KEY)")
    wait_caught_up(old, new)
    promote(new)
    run_recipe(pool.directory, dump, new)
    old.sql("INSERT INTO shop.stock VALUES (1)")
    lost = last_gtid(old)
    wait_gtids_archived(old, node)
    old.kill()
    node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{new.port}"], "force": True})
    before = node.executed_gtids()
    new.sql("INSERT INTO shop.stock VALUES (2)")
    wait_until(lambda: node.executed_gtids() != before, 60, "the node to have it")
    if flavor is Flavor.MARIADB:  # MariaDB's GTIDs cannot show that the next source lacks the same transaction
        third = pool.server(SOURCE[flavor])
        replicate(third, Upstream(new.port))
        wait_caught_up(new, third)
        promote(new := third)
        node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{new.port}"]})
        new.sql("INSERT INTO shop.stock VALUES (3)")
        wait_until(lambda: last_gtid(third) in node.executed_gtids(), 60, "the node to have that, too")
    wait_archived(node)
    run_recipe(pool.directory, load, server)
    assert "A forced source switch gave up" in refusal(pool.directory, server)
    server.sql(f"SET GLOBAL gtid_{'purged' if flavor is Flavor.MYSQL else 'slave_pos'} = '+{lost}'")
    for _ in range(2):  # the second time as a backup taken after the switch
        run_recipe(pool.directory, "replay", server)
    assert table_sums(server) == table_sums(new)


@pytest.mark.long(but="mariadb")
def test_replay_applies_account_changes_made_after_dump(pool: Pool, flavor: Flavor) -> None:
    source, server = (pool.server(SOURCE[flavor]) for _ in range(2))
    node, (dump, load) = archiving(pool, source), DUMP[flavor]
    source.sql("CREATE USER app IDENTIFIED BY 'old'")
    run_recipe(pool.directory, dump, source)
    source.sql("GRANT SELECT ON shop.* TO app", "ALTER USER app IDENTIFIED BY 'new'")
    wait_gtids_archived(source, node)
    run_recipe(pool.directory, f"{load}\nreplay", server)
    server.connect(user="app", password="new").close()


@pytest.mark.long(but="mariadb")
def test_replay_ignores_replication_delay_of_backup(accident: Accident, loaded: Server) -> None:
    change = "REPLICATION SOURCE TO SOURCE" if accident.flavor is Flavor.MYSQL else "MASTER TO MASTER"
    loaded.sql(f"CHANGE {change}_DELAY = 86400")
    accident.replay(loaded)


@pytest.mark.long(but="mariadb")
def test_server_with_running_event_scheduler_is_refused(accident: Accident, loaded: Server) -> None:
    event = "CREATE EVENT shop.fees ON SCHEDULE EVERY 1 DAY DO SET @fee = 1"
    loaded.sql("SET sql_log_bin = 0", event, "SET GLOBAL event_scheduler = ON")
    assert "runs the scheduled events" in refusal(accident.directory, loaded)
