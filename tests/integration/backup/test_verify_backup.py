"""`kingbus backup verify` on real servers, and the servers that `backup create` must not take for the source."""

import json
import shutil
from unittest import mock

import pytest
from integration.backup.verifying import Site, backup
from support.commands import kingbus
from support.jobs.adding_replicas import address, reason_of
from support.jobs.restoring_into import ArchivedSource
from support.testbeds.chain import NO_GTIDS

from kingbus_node.archive.backups import BackupStore
from kingbus_node.archive.bucket import Bucket, BucketError
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.jobs.copies import fill

MARIADB, MYSQL = "mariadb-10.11", "mysql-8.4"
SITES = {"mariadb": (MARIADB, {}), "mysql-without-gtids": (MYSQL, NO_GTIDS), "mysql": (MYSQL, {})}
ON_MARIADB = pytest.mark.parametrize("site", ["mariadb"], indirect=True)
ON_EACH = pytest.mark.parametrize(
    "site", ["mariadb", "mysql-without-gtids", pytest.param("mysql", marks=pytest.mark.long)], indirect=True
)


@pytest.fixture(scope="module")
def sites() -> dict[str, Site]:
    return {}


@pytest.fixture
def site(request, sites, module_pool) -> Site:
    """Return a site without backups. Its spare server may have been used."""
    if request.param not in sites:
        sites[request.param] = Site(module_pool, *SITES[request.param])
    for name in ("backups", "backup-parts"):
        shutil.rmtree(sites[request.param].directory / "bucket" / name, ignore_errors=True)
    return sites[request.param]


def chain(found: dict) -> tuple[str, str, str]:
    return found["backup"], found["compared_with"], found["outcome"]


@ON_MARIADB
def test_local_accounts_may_differ_between_backups_of_two_servers(site: Site, pool) -> None:
    first = site.back_up()
    other_server = f"127.0.0.1:{pool.proxy(site.source.port).port}"
    site.source.sql("SET sql_log_bin = 0", "CREATE USER probe@localhost IDENTIFIED BY 'this machine'")
    try:
        second = site.back_up(other_server)
    finally:
        site.source.sql("SET sql_log_bin = 0", "DROP USER probe@localhost")
    assert chain(site.verify()) == (first, second, "verified")


@ON_EACH
@pytest.mark.long(but="mariadb")
def test_one_backup_and_then_the_chain_are_verified_on_the_same_server(site: Site) -> None:
    first = site.back_up()
    with mock.patch.object(fill, "load_dump", wraps=fill.load_dump) as load:
        assert chain(site.verify("--connections=2")) == (first, first, "verified")
    assert load.call_args.args[5] == 2

    site.source.sql(
        "CALL shop.buy()",
        "FLUSH BINARY LOGS",
        "ALTER TABLE shop.log ADD seen DATE DEFAULT '2030-01-01'",
        "CREATE VIEW shop.notes AS SELECT note FROM shop.orders",
        "CREATE EVENT shop.weekly ON SCHEDULE EVERY 1 WEEK STARTS '2037-01-01' DO DO 1",
        "CREATE USER clerk IDENTIFIED BY 'files'",
        "GRANT SELECT ON shop.notes TO clerk",
    )
    second, at_second = site.back_up(), table_sums(site.source)
    site.source.sql("DELETE FROM shop.orders")
    site.archive()
    before = table_sums(site.spare), site.store.verifications()
    assert site.verify("--dry-run")["compared_with"] == second
    assert (table_sums(site.spare), site.store.verifications()) == before
    found = site.verify()
    assert chain(found) == (first, second, "verified")
    assert at_second.items() <= table_sums(site.spare).items()

    listed = site.listed()
    assert [listed[key]["verified_at"] for key in (first, second)] == [found["finished"], None]
    assert listed[first]["verification"]["id"] == listed[second]["verification"]["id"] == found["id"]
    site.wait_status(found)
    assert site.metric("last_verified_timestamp_seconds") == pytest.approx(found["finished"], abs=0.001)
    assert site.metric("verification_failed") == 0
    assert f"{first} to {second}" in "".join(kingbus(site.node, "archive", "status").stdout.splitlines())


@pytest.mark.parametrize("site", ["mysql-without-gtids"], indirect=True)
def test_added_key_that_numbers_restored_rows_differently_is_found(site: Site) -> None:
    # A new key numbers rows in their stored order. A dump keeps that, but not the hole that the next row will fill.
    tables = ("shop.link", "shop.packed")
    for table in tables:
        site.source.sql(
            f"CREATE TABLE {table} (user_id INT, role_id INT, KEY (user_id, role_id)) ENGINE = MyISAM",
            f"INSERT INTO {table} VALUES (9, 1), (5, 2), (1, 3)",
        )
    site.source.sql("DELETE FROM shop.link WHERE user_id = 9")
    first = site.back_up()
    for table in tables:
        site.source.sql(f"INSERT INTO {table} VALUES (7, 4)", f"ALTER TABLE {table} ADD id SERIAL PRIMARY KEY")
    second = site.back_up()
    found = site.verify()
    rows = [server.sql("SELECT * FROM shop.link ORDER BY id") for server in (site.source, site.spare)]
    assert rows[0] != rows[1]
    assert chain(found) == (first, second, "failed")
    assert [line.split()[1] for line in found["differences"]] == ["shop.link"]
    assert [item["state"] for item in site.listed().values()] == ["usable", "usable"]
    site.wait_status(found)
    assert site.metric("verification_failed") == 1
    assert "shop.link" in kingbus(site.node, "archive", "status").stdout


@ON_MARIADB
def test_backup_with_a_gap_is_stored_but_does_not_pass_for_whole(site: Site) -> None:
    site.source.sql("CREATE DATABASE IF NOT EXISTS sys", "CREATE TABLE sys.notes (n INT)")
    try:
        site.archive()
        result = backup(site, "create", "--from", address(site.source), "-o", "json", login=site.backup_login)
    finally:
        site.source.sql("DROP TABLE sys.notes")
    assert (result.exception.exit_code, "sys.notes" in result.exception.message) == (3, True)
    assert site.listed()[json.loads(result.stdout)["id"]]["state"] == "unloadable"  # so a prune does not count it
    (difference,) = site.verify()["differences"]
    assert "the dump lacks sys.notes" in difference


@ON_MARIADB
def test_older_backup_is_not_verified_in_place_of_a_damaged_one(site: Site) -> None:
    first, second = site.back_up(), site.back_up()
    next(site.directory.glob(f"bucket/backup-parts/{second}.0*")).unlink()
    refused = site.try_verify("--dry-run")
    assert (reason_of(refused), f"--backup {first}" in str(refused.exception)) == (Reason.BACKUP, True)
    assert site.verify("--dry-run", "--backup", first)["compared_with"] == first


@ON_MARIADB
def test_backup_that_does_not_load_is_no_longer_usable(site: Site) -> None:
    read, made = BackupStore.read, site.back_up()
    with mock.patch.object(BackupStore, "read", lambda *given: (*read(*given), b"NO STATEMENT;\n")):
        assert chain(site.verify()) == (made, made, "unloadable")
    assert site.listed()[made]["state"] == "unloadable"
    with mock.patch.object(Bucket, "create", side_effect=BucketError("AccessDenied")):
        found = site.verify()
    assert (found["outcome"], found["recorded"], site.listed()[made]["state"]) == ("verified", False, "unloadable")
    assert site.verify("--backup", made)["recorded"]
    assert site.listed()[made]["state"] == "usable"


@ON_MARIADB
def test_replayed_change_of_the_spare_servers_login_is_undone(site: Site) -> None:
    site.source.sql("CREATE USER drill IDENTIFIED BY 'of the source'")
    site.back_up()
    site.source.sql("DROP USER drill")
    site.back_up()
    assert site.verify()["outcome"] == "verified"
    site.spare.connect(user="drill", password="only here").close()


@ON_MARIADB
def test_other_servers_are_refused_as_spare_and_as_source(site: Site, pool) -> None:
    assert reason_of(site.try_verify()) is Reason.BACKUP
    made, other = site.back_up(), pool.server(MARIADB, {"server-id": 77})
    other.sql("SET sql_log_bin = 0", "CREATE DATABASE payroll", "CREATE TABLE payroll.days (id SERIAL)")
    assert reason_of(backup(site, "verify", "--into", address(other))) is Reason.NOT_EMPTY
    assert reason_of(backup(site, "verify", "--into", address(site.source))) is Reason.IN_USE
    assert (other.sql("SHOW TABLES IN payroll"), site.store.verifications()) == ([("days",)], [])

    # Another shard that is further than the archive, first with a server_id of its own, and then with the source's.
    for server_id in (77, site.source.value("SELECT @@server_id")):
        other.sql("RESET MASTER", f"SET server_id = {server_id}", *["INSERT INTO payroll.days VALUES ()"] * 100)
        assert reason_of(backup(site, "create", "--from", address(other))) is Reason.POSITION
    assert site.store.ids() == [made]


def test_binlog_filter_is_named_and_its_loss_is_found(pool) -> None:
    history = ArchivedSource(pool, MARIADB, {"binlog-ignore-db": "stats"})
    history.source.sql("CREATE DATABASE stats", "CREATE TABLE stats.hits (id SERIAL)")
    for _ in range(2):
        history.source.sql("USE stats", "INSERT INTO hits VALUES ()")
        history.archive()
        assert "binlog_ignore_db=stats" in backup(history, "create", "--from", address(history.source)).stderr
    result = backup(history, "verify", "--into", address(pool.server(MARIADB)))
    assert (result.exit_code, "stats.hits has 1 row instead of 2" in result.stdout) == (1, True), result.output
