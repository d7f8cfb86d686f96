"""``kingbus source prepare`` on real servers. integration/docs/test_failover_manual.py goes on to a cluster."""

import contextvars
import hashlib
import json
import re
import threading
from base64 import b64decode
from contextlib import closing
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner, Result
from support.clusters.certificates import Authority
from support.servers.stock import StockServer, option_lines
from support.testbeds.chain import NO_GTIDS

from kingbus_node.cli import main
from kingbus_node.cli.job import WORK_LEFT
from kingbus_node.config.loader import load
from kingbus_node.dbserver.client.auth_plugins import pinned_keys
from kingbus_node.dbserver.dba.login import ROUTE
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.markers import PROVISION_LOCK
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, connect
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import FilePosition, Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address

MYSQL, MARIADB = "mysql-8.4", "mariadb-10.11"
KILLED = 137

pytestmark = pytest.mark.usefixtures("in_home")


@pytest.fixture(scope="module")
def _mariadbs(module_pool):
    return [module_pool.server(MARIADB) for _ in range(2)]


@pytest.fixture
def mariadbs(_mariadbs):
    """Return two servers with binlogs, and with only the accounts that they started with."""
    for server in _mariadbs:
        added = server.sql("SELECT User, Host FROM mysql.user WHERE User NOT IN ('root', 'repl', 'mariadb.sys')")
        server.sql("SET sql_log_bin = 0", *(f"DROP USER '{user}'@'{host}'" for user, host in added))
    return _mariadbs


def stock(pool, release: str, count: int) -> list[StockServer]:
    return [pool.add(StockServer(ensure(release), pool.directory / f"db{number}")) for number in range(count)]


def prepare(source: Server, *candidates: Server, options: str = "", code: int | None = 0) -> Result:
    servers = [f"127.0.0.1:{source.port}", *(f"--candidate=127.0.0.1:{server.port}" for server in candidates)]
    result = CliRunner().invoke(main, ["source", "prepare", *servers, *options.split()], catch_exceptions=False)
    assert code in (None, result.exit_code), result.output
    return result


def files() -> dict[str, tuple[bytes, int]]:
    paths = (path for path in Path("cluster").rglob("*") if path.is_file())
    return {str(path): (path.read_bytes(), path.stat().st_mtime_ns) for path in paths}


def accounts(server: Server) -> list[str]:
    return [user for (user,) in server.sql("SELECT User FROM mysql.user WHERE User LIKE 'kingbus%' ORDER BY 1")]


def record_statements(monkeypatch) -> list[str]:
    """Return the list that gets the statements of real runs."""
    statements, run = [], DbaSession.run

    def recording(session, *batch, **options):
        statements.extend(batch)
        run(session, *batch, **options)

    monkeypatch.setattr(DbaSession, "run", recording)
    return statements


def die_after_each_new_batch(monkeypatch) -> set[object]:
    """End the command after each batch that no earlier run has sent, and return the set that gets these."""
    sent, run = set(), DbaSession.run

    def dying(session, *batch, **options):
        run(session, *batch, **options)
        if (session.address, batch) not in sent:
            sent.add((session.address, batch))
            raise SystemExit(KILLED)

    monkeypatch.setattr(DbaSession, "run", dying)
    return sent


def test_stock_mysql_gets_what_the_dry_run_prints_and_keeps_it(pool, monkeypatch):
    servers = source, candidate = stock(pool, MYSQL, 2)
    candidate.sql("SET GLOBAL super_read_only = ON", "SET GLOBAL innodb_flush_log_at_trx_commit = 2")
    source.sql("INSTALL COMPONENT 'file://component_validate_password'")
    source.sql("SET GLOBAL validate_password.length = 50, GLOBAL validate_password.special_char_count = 9")
    script = prepare(*servers, options="--dry-run").stdout
    assert (files(), accounts(source)) == ({}, [])

    executed = record_statements(monkeypatch)
    output = prepare(*servers).output
    passwords = [Path(f"cluster/{name}.password").read_text() for name in ("source", "admin", "repl")]
    printed = [line for line in script.splitlines() if not line.startswith(("--", "SET SESSION sql_mode"))]
    assert printed == [re.sub("|".join(map(re.escape, passwords)), "<password>", f"{one};") for one in executed]
    assert not any(password in output for password in passwords)
    assert {path.stat().st_mode & 0o777 for path in Path("cluster").glob("[!.]*")} == {0o600}
    assert candidate.value("SELECT @@super_read_only") == 1
    for server in servers:
        der = b64decode(server.public_key.read_text().split("-----")[2])
        assert re.search(rf":{server.port} .* {hashlib.sha256(der).hexdigest()}", output)
        assert executed_gtids(server) == ""
        assert server.value("SELECT @@rpl_semi_sync_source_enabled") == 0
    config = load(Path("cluster/kingbus.yaml"), {})
    assert len(pinned_keys(config.source.public_key_file)) == 2
    assert (config.source.start, config.source.failover.rejoin) == ("current", "clean")

    candidate.restart_with("")
    settings = "@@gtid_mode, @@innodb_flush_log_at_trx_commit, @@rpl_semi_sync_source_enabled"
    assert candidate.sql(f"SELECT {settings}") == [("ON", 1, 0)]
    ids = {config.source.server_id, config.serve.server_id, *(server.value("SELECT @@server_id") for server in servers)}
    assert len(ids) == 4
    before = files()
    executed.clear()
    result = json.loads(prepare(*servers, options="-o json").stdout)
    assert (executed, files()) == ([], before)
    assert (result["servers"], result["work_left"]) == ([f"127.0.0.1:{server.port}" for server in servers], [])
    assert result["next"][-1].startswith("kingbus replicas add")

    assert "may read, change and drop every table" in prepare(source, options="--rejoin rewind").output
    assert load(Path("cluster/kingbus.yaml"), {}).source.failover.rejoin == "rewind"
    for server in servers:  # also the one that was not named
        assert server.sql("SELECT Select_priv, Drop_priv FROM mysql.user WHERE User = 'kingbus_admin'") == [("Y", "Y")]


@pytest.mark.parametrize(
    ("options", "image", "rejoin", "crashed_after"),
    [
        ("--failover automatic", "FULL", "rewind", 1),
        ("--failover automatic", "MINIMAL", "rewind", None),
        ("--failover automatic --rejoin clean", "FULL", "clean", None),
        ("--failover automatic --rejoin manual", "FULL", "manual", None),
        ("--failover manual --rejoin rewind", "FULL", "rewind", 1),
        ("--failover manual", "FULL", "clean", None),
    ],
)
def test_new_cluster_gets_the_short_wait_only_if_it_can_rewind(mariadbs, options, image, rejoin, crashed_after):
    source, candidate = mariadbs
    candidate.sql(f"SET GLOBAL binlog_row_image = '{image}'")
    try:
        output = prepare(source, candidate, options=f"{options} --kubernetes orders", code=3).output
    finally:
        candidate.sql("SET GLOBAL binlog_row_image = DEFAULT")
    failover = load(Path("cluster/kingbus.yaml"), {}).source.failover
    assert (failover.rejoin, failover.crashed_after) == (rejoin, crashed_after)
    assert failover.host_down_after == (crashed_after and 2.5)
    manifests = "".join(path.read_text() for path in Path("cluster").glob("*/*.yaml"))
    assert ("rejoin: Rewind" in manifests, "crashedAfter: 1s" in manifests) == (rejoin == "rewind", bool(crashed_after))
    assert ("may read, change and drop every table" in output) == (rejoin == "rewind")
    assert ("To replace it sooner" in output) == ("automatic" in options and not crashed_after)
    for server in mariadbs:
        may_drop = server.value("SELECT Drop_priv = 'Y' FROM mysql.user WHERE User = 'kingbus_admin'")
        assert may_drop == (rejoin == "rewind")


def test_account_that_cannot_grant_rewinds_gets_neither_them_nor_the_short_wait(mariadbs):
    for server in mariadbs:
        grant = "GRANT ALL ON *.* TO dba WITH GRANT OPTION"
        server.sql("SET sql_log_bin = 0", "CREATE USER dba", grant, "REVOKE UPDATE ON *.* FROM dba")
    Path("dba.cnf").write_text("[client]\nuser = dba\n")
    prepare(*mariadbs, options="--failover automatic --defaults-file dba.cnf", code=3)
    failover = load(Path("cluster/kingbus.yaml"), {}).source.failover
    assert (failover.rejoin, failover.crashed_after) == ("clean", None)


def test_short_wait_stays_with_a_warning_when_rewinds_are_turned_off(mariadbs):
    assert "restarts at once" not in prepare(*mariadbs, options="--failover automatic", code=3).output
    assert "restarts at once" in prepare(*mariadbs, options="--rejoin clean", code=3).output
    prepare(*mariadbs, options="--failover automatic", code=3)
    failover = load(Path("cluster/kingbus.yaml"), {}).source.failover
    assert (failover.rejoin, failover.crashed_after) == ("clean", 1)


def test_gtids_are_turned_on_under_load_with_the_replica_and_across_interruptions(pool, monkeypatch):
    source, replica = stock(pool, MYSQL, 2)
    replica.sql(
        "SET GLOBAL server_id = 2",
        f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {source.port}, SOURCE_SSL = 1, "
        f"SOURCE_USER = '{REPLICATION_USER}', SOURCE_PASSWORD = '{REPLICATION_PASSWORD}'",
        "START REPLICA",
    )
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a SERIAL)", "CREATE TABLE shop.old (a INT) ENGINE MyISAM")
    wait_until(lambda: replica.sql("SHOW DATABASES LIKE 'shop'"), 60, "the replica to connect")
    assert "has a replica with server_id 2. Name it" in prepare(source, options="--gtids", code=WORK_LEFT).stdout
    assert "shop.old" in prepare(source, replica, options="--dry-run", code=WORK_LEFT).stdout
    assert source.sql("SELECT @@gtid_mode, @@enforce_gtid_consistency") == [("OFF", "OFF")]
    source.sql("DROP TABLE shop.old")

    done = threading.Event()

    def write() -> None:
        with closing(source.connect()) as connection:
            while not done.wait(0.01):
                connection.query("INSERT INTO shop.t VALUES ()")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        sent = die_after_each_new_batch(monkeypatch)
        while (result := prepare(source, replica, code=None)).exit_code == KILLED:
            pass
        assert (result.exit_code, len(sent) > 10) == (0, True), result.output
        assert "source rejoin" in result.stdout
    finally:
        done.set()
        writer.join()
    source.sql("INSERT INTO shop.t VALUES ()")
    wait_caught_up(source, replica)
    assert [server.value("SELECT @@gtid_mode") for server in (source, replica)] == ["ON", "ON"]
    assert replica.sql("SELECT * FROM shop.t") == source.sql("SELECT * FROM shop.t")
    assert executed_gtids(replica) == executed_gtids(source)


@pytest.mark.long
def test_gtids_stay_off_after_an_unsafe_statement_until_the_dba_enforces_them(pool):
    source = pool.server(MYSQL, {**NO_GTIDS, "performance-schema": "ON"})
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.brief ENGINE = MEMORY SELECT 1 a", "DROP TABLE shop.brief")
    assert "has run: CREATE TABLE" in prepare(source, options="--gtids", code=WORK_LEFT).stdout
    assert source.sql("SELECT @@gtid_mode, @@enforce_gtid_consistency") == [("OFF", "OFF")]
    source.sql("SET GLOBAL enforce_gtid_consistency = ON")
    prepare(source, options="--gtids")
    assert source.value("SELECT @@gtid_mode") == "ON"


@pytest.mark.long
def test_named_replica_of_mysql_5_7_follows_with_set_global(pool):
    source, replica = (pool.server("mysql-5.7", NO_GTIDS) for _ in range(2))
    replicate(replica, Upstream(source.port), FilePosition())
    source.sql("CREATE DATABASE earlier", "SET GLOBAL enforce_gtid_consistency = ON")
    wait_until(lambda: replica.sql("SHOW DATABASES LIKE 'earlier'"), 60, "the replica to connect")
    output = prepare(source, options=f"--gtids --replica 127.0.0.1:{replica.port}", code=WORK_LEFT).stdout
    assert output.count("gtid_mode = ON to my.cnf") == 2
    source.sql("CREATE DATABASE later")
    wait_caught_up(source, replica)
    assert [server.value("SELECT @@gtid_mode") for server in (source, replica)] == ["ON", "ON"]


def test_gtids_stay_off_until_they_are_asked_for(pool):
    (source,) = stock(pool, MYSQL, 1)
    assert "GTIDs would add failover" in prepare(source).output
    assert source.value("SELECT @@gtid_mode") == "OFF"
    prepare(source, options="--gtids")
    assert source.value("SELECT @@gtid_mode") == "ON"
    assert load(Path("cluster/kingbus.yaml"), {}).source.start == "current"


@pytest.mark.parametrize("releases", [("mysql-8.0", MYSQL), (MYSQL, "mysql-9.7")], ids="-".join)
@pytest.mark.long
def test_candidate_of_another_release_keeps_replicating(pool, releases):
    source, replica = map(pool.server, releases)
    replicate(replica, Upstream(source.port))
    replica.sql("SET sql_log_bin = 0", "INSERT INTO mysql.plugin VALUES ('rpl_semi_sync_source', 'semisync_source.so')")
    prepare(source, replica)  # the nodes' checks find nothing
    source.sql("CREATE DATABASE afterwards")
    wait_caught_up(source, replica)
    assert executed_gtids(replica) == executed_gtids(source)


@pytest.mark.parametrize("release", [MARIADB, pytest.param("mysql-5.7", marks=pytest.mark.long)])
def test_printed_option_lines_are_all_that_is_left(pool, release):
    servers = stock(pool, release, 2 if release == MARIADB else 1)
    output = prepare(*servers, code=WORK_LEFT).stdout
    for server in servers:
        server.restart_with(option_lines(output, server))
    before = files()
    prepare(*servers)
    assert files() == before
    assert len({server.value("SELECT @@server_id") for server in servers} - {0}) == len(servers)


def test_mariadb_binlog_gets_nothing_also_with_password_validation(mariadbs):
    source, candidate = mariadbs
    source.sql("INSTALL SONAME 'simple_password_check'", "SET GLOBAL simple_password_check_other_characters = 7")
    before = [server.sql("SHOW BINARY LOGS") for server in mariadbs]
    try:
        prepare(source, candidate, code=WORK_LEFT)
        assert [server.sql("SHOW BINARY LOGS") for server in mariadbs] == before
    finally:
        source.sql("UNINSTALL SONAME 'simple_password_check'")
    for server in mariadbs:
        connect(server.port, user="kingbus_admin", password=Path("cluster/admin.password").read_text()).close()


def test_existing_account_is_used_only_with_its_password(mariadbs):
    source, candidate = mariadbs
    candidate.sql("CREATE USER kingbus@'127.%' IDENTIFIED BY 'its own'")
    assert "cluster/source.password does not exist" in prepare(source, candidate, code=1).output
    assert (files(), accounts(source)) == ({}, [])
    Path("cluster").mkdir()
    Path("cluster/source.password").write_text("its own \n")
    assert "trailing spaces" in prepare(source, candidate, code=1).output
    Path("cluster/source.password").write_text("another\n")
    assert "does not work" in prepare(source, candidate, code=1).output
    assert (list(files()), accounts(source)) == (["cluster/source.password"], [])

    Path("cluster/source.password").write_text("its own\r\n", encoding="utf-16")
    prepare(source, candidate, code=WORK_LEFT)
    assert candidate.sql("SELECT Host FROM mysql.user WHERE User = 'kingbus'") == [("127.%",)]
    for server in mariadbs:
        with closing(connect(server.port, user="kingbus", password="its own")) as connection:
            connection.query("SHOW BINARY LOGS")


def test_refusals_change_nothing(mariadbs):
    source, candidate = mariadbs
    for server in mariadbs:
        server.sql("CREATE USER limited", "GRANT ALL ON *.* TO limited")
    Path("limited.cnf").write_text("[client]\nuser = limited\n")
    refusals = {
        "was already named": f"--candidate localhost:{source.port}",
        "needs a server to promote": "--failover manual",
        "both accounts": f"--candidate 127.0.0.1:{candidate.port} --admin-user kingbus",
        "has no failover": "--admin-user boss",
        "lacks GRANT OPTION": "--defaults-file limited.cnf",
    }
    for why, options in refusals.items():
        assert why in prepare(source, options=options, code=1).output
    with closing(candidate.connect()) as other_command:
        other_command.query(f"DO GET_LOCK('{PROVISION_LOCK}', 0)")
        assert "another Kingbus command" in prepare(source, candidate, code=1).output
        other_command.query(f"DO RELEASE_LOCK('{PROVISION_LOCK}')")
    candidate.sql("CREATE USER ''@'127.0.0.1'")
    assert "anonymous account" in prepare(source, candidate, code=1).output
    assert (files(), accounts(source), accounts(candidate)) == ({}, [], [])

    prepare(source)
    before = files()
    assert "choose another directory" in prepare(candidate, code=1).output
    assert files() == before


def test_refusal_names_the_privileges_for_both_accounts_as_a_grant(mariadbs):
    source, candidate = mariadbs
    for server in mariadbs:
        server.sql("SET sql_log_bin = 0", "CREATE USER limited", "GRANT ALL ON *.* TO limited")
        server.sql("SET sql_log_bin = 0", "REVOKE REPLICATION SLAVE, SET USER ON *.* FROM limited")
    Path("limited.cnf").write_text("[client]\nuser = limited\n")
    options = "--defaults-file limited.cnf --dry-run"
    grant = prepare(source, candidate, options=options, code=1).output.split(";")[-2].strip()
    assert grant.startswith("GRANT REPLICATION SLAVE, SET USER, ")
    for server in mariadbs:
        server.sql("SET sql_log_bin = 0", grant)
    assert "CREATE USER 'kingbus_admin'" in prepare(source, candidate, options=options, code=WORK_LEFT).output


def test_setup_takes_the_result_and_later_changes_reach_every_host(mariadbs):
    source, candidate = mariadbs
    prepare(source, options="--user reader")
    with Path("cluster/kingbus.yaml").open("a") as file:
        file.write("storage: {retention: {max_age: 90d}}\n")
    Path("cluster/notes.txt").write_text("not for the nodes")
    hosts = [f"127.{source.port >> 8}.{source.port & 255}.{number}" for number in (1, 2, 3)]
    assert CliRunner().invoke(main, ["setup", *hosts, "--source=other"]).exit_code == 2
    done = CliRunner().invoke(main, ["setup", *hosts])
    assert done.exit_code == 0, done.output
    source.sql("ALTER USER reader IDENTIFIED BY 'changed'")  # as in docs/tasks/change-a-password.md
    for host in hosts:
        Path(f"cluster/{host}/source.password").write_text("changed")

    prepare(source, candidate, code=WORK_LEFT)
    for host in hosts:
        config = load(Path(f"cluster/{host}/kingbus.yaml"), {})
        failover = config.source.failover
        assert (config.raft.advertise.host, config.storage.retention.max_age) == (host, 90 * 86400)
        assert (failover.mode, [one.port for one in failover.candidates]) == ("manual", [candidate.port])
        assert Path(f"cluster/{host}/repl.password").read_text() == Path("cluster/repl.password").read_text()
        assert not Path(f"cluster/{host}/notes.txt").exists()
        connect(candidate.port, user="reader", password=config.source.password_file.read_text()).close()
        connect(candidate.port, user="kingbus_admin", password=failover.admin_password_file.read_text()).close()


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_new_cluster_is_as_strict_about_tls_as_the_option_file(pool, release):
    authority = Authority(Path("ca").absolute())
    own, dba = authority.issue("127.0.0.1", ["127.0.0.1"]), authority.issue("dba", ["dba"])
    source = pool.server(release, {"ssl-ca": str(own.ca), "ssl-cert": str(own.cert), "ssl-key": str(own.key)})
    Path("all.pem").write_text(dba.key.read_text() + own.ca.read_text(), encoding="utf-16")

    def prepared(mode: str, options: str = ""):
        tls = f"ssl-mode = {mode}\nssl-ca = all.pem\nssl-cert = {dba.cert}\nssl-key = {dba.key}\n"
        Path(".my.cnf").write_text(f"[client]\nuser = root\n{tls}")
        output = prepare(source, options=options).output  # it ends by logging in with the new settings
        return load(Path("cluster/kingbus.yaml"), {}).source, output

    for mode, expected in {"DISABLED": "preferred", "VERIFY_CA": "verify-ca", "REQUIRED": "required"}.items():
        source.sql("FLUSH LOCAL PRIVILEGES")
        settings, _ = prepared(mode)
        trusts_ca = mode == "VERIFY_CA" and release == MYSQL  # so the server's RSA key may change
        assert (settings.tls.mode, settings.get_public_key) == (expected, trusts_ca)
        assert (settings.public_key_file is not None) == (release == MYSQL and not trusts_ca)
        before = files()
        assert "which cluster/kingbus.yaml keeps" in prepared("VERIFY_IDENTITY")[1]
        assert files() == before
        Path("cluster/kingbus.yaml").unlink()

    prepared("VERIFY_CA", "--kubernetes orders")
    manifest = Path("cluster/kubernetes/binlogcluster.yaml")
    assert yaml.safe_load(manifest.read_text())["spec"]["source"].get("getPublicKey", False) == (release == MYSQL)
    for path in (Path("cluster/kingbus.yaml"), *manifest.parent.iterdir()):
        path.unlink()

    source.sql("FLUSH LOCAL PRIVILEGES")  # MySQL then asks for the password itself, as after a restart
    prepared("VERIFY_IDENTITY", "--kubernetes orders")
    forward = Address("127.0.0.2", pool.proxy(source.port, "127.0.0.2").port)  # which the certificate does not name
    plugin = contextvars.copy_context()
    plugin.run(ROUTE.set, lambda _: forward)
    plugin.run(prepared, "VERIFY_CA")
    source.sql("FLUSH LOCAL PRIVILEGES")
    assert not any(b"PRIVATE KEY" in content for content, _ in files().values())
    tls = yaml.safe_load(Path("cluster/kubernetes/binlogcluster.yaml").read_text())["spec"]["source"]["tls"]
    secrets = yaml.safe_load_all(Path("cluster/kubernetes/secrets.yaml").read_text())
    (ca,) = (one["data"]["ca.crt"] for one in secrets if one["metadata"]["name"] == tls["secretRef"]["name"])
    assert (tls["mode"], b64decode(ca)) == ("VerifyIdentity", own.ca.read_bytes())
    host = f"127.{source.port >> 8}.{source.port & 255}.1"
    done = CliRunner().invoke(main, ["setup", host])
    assert done.exit_code == 0, done.output
    tls = load(Path(f"cluster/{host}/kingbus.yaml"), {}).source.tls
    assert (tls.mode, tls.cert, tls.ca.parent.name) == ("verify-identity", None, host)
    assert tls.ca.read_bytes() == own.ca.read_bytes()


def test_binlogcluster_keeps_edits_and_secrets_hold_the_accounts(mariadbs):
    source, candidate = mariadbs
    prepare(source, options="--kubernetes orders")
    file = Path("cluster/kubernetes/binlogcluster.yaml")
    file.write_text(file.read_text().replace("50Gi", "2Ti"))
    assert "expected the BinlogCluster bills" in prepare(source, options="--kubernetes bills", code=1).output
    prepare(source, candidate, code=WORK_LEFT)
    spec = yaml.safe_load(file.read_text())["spec"]
    assert spec["storage"] == {"size": "2Ti"}
    assert spec["source"]["failover"]["candidates"] == [{"host": "127.0.0.1", "port": candidate.port}]
    secrets = {
        one["metadata"]["name"]: one["data"] for one in yaml.safe_load_all(file.with_stem("secrets").read_text())
    }
    for reference in (spec["source"]["credentialsSecretRef"], spec["source"]["failover"]["adminSecretRef"]):
        user, password = (b64decode(secrets[reference["name"]][key]).decode() for key in ("username", "password"))
        connect(candidate.port, user=user, password=password).close()
    replicas = secrets[spec["access"]["usersSecretRef"]["name"]]
    assert b64decode(replicas["repl"]) == Path("cluster/repl.password").read_bytes()

    for emptied in (file, Path("cluster/admin.user")):
        emptied.write_text("")
        assert f"{emptied}: expected" in prepare(source, code=1).output
