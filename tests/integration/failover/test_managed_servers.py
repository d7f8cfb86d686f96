"""Administering single servers with unusual configurations, without a cluster."""

from contextlib import closing
from pathlib import Path

import pymysql
import pytest
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import Failover, SourceSettings
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.demo.servers.instance import Server, connect
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, APPLICATION, START_FENCED, accounts
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address


def managed(server: Server, directory: Path) -> ManagedServer:
    """Connect with the cluster's admin account."""
    password, endpoint = directory / "password", Address("127.0.0.1", server.port)
    password.write_text(ADMIN_PASSWORD)
    settings = SourceSettings(
        endpoints=(endpoint,), user=ADMIN_USER, password_file=password, public_key_file=server.public_key
    )
    return connect_admin(endpoint, settings, "")


@pytest.mark.parametrize(
    ("flavor", "default"), [(Flavor.MYSQL, "autocommit = 0"), (Flavor.MARIADB, "sql_mode = 'ORACLE'")]
)
def test_fence_and_make_writable_ignore_session_defaults(
    pool: Pool, tmp_path: Path, flavor: Flavor, default: str
) -> None:
    server = pool.server(SOURCE[flavor])
    server.sql(*accounts(server.binaries), f"SET GLOBAL {default}")
    with closing(connect(server.port, user=APPLICATION, password="")) as client, managed(server, tmp_path) as admin:
        assert admin.poll().access.mode is AccessMode.READ_WRITE
        admin.set_read_only()
        admin.fence()
        with pytest.raises(pymysql.err.OperationalError):
            client.cursor().execute("SELECT 1")
        admin.make_writable()
        assert admin.poll().access.mode is AccessMode.READ_WRITE


def test_access_mode_changes_despite_corrupt_mariadb_event_table(pool: Pool, tmp_path: Path) -> None:
    """Its scheduler is off, and cannot be set to any value."""
    server = pool.server(SOURCE[Flavor.MARIADB])
    server.sql(*accounts(server.binaries), "ALTER TABLE mysql.event DROP COLUMN body_utf8")
    server.stop()
    server.start()
    with managed(server, tmp_path) as admin:
        admin.set_read_only()
        assert admin.poll().access.mode is AccessMode.READ_ONLY
        admin.make_writable(events=True)
        assert admin.poll().access.mode is AccessMode.READ_WRITE


@pytest.mark.parametrize(("release", "admitted"), [("mariadb-10.11", True), ("mariadb-11.8", False)])
def test_super_admits_reader_to_fenced_mariadb_only_before_11(pool, tmp_path, release, admitted):
    server = pool.server(release)
    server.sql(*accounts(server.binaries), "CREATE USER reader", "GRANT REPLICATION SLAVE, SUPER ON *.* TO reader")
    endpoint = Address("127.0.0.1", server.port)
    failover = Failover(admin_user_file=tmp_path / "unused")
    with managed(server, tmp_path) as admin:
        complaint = admin.check_replication_user(
            endpoint, SourceSettings(endpoints=(endpoint,), user="reader", failover=failover)
        )
        admin.fence()
    try:
        with closing(connect(server.port, user="reader", password="")) as reader:
            gets_in = bool(reader.cursor().execute("SELECT 1"))
    except pymysql.err.OperationalError:
        gets_in = False
    assert (gets_in, complaint is None) == (admitted, admitted)


@pytest.mark.parametrize("release", [MYSQL, MARIADB, pytest.param(MYSQL_8_0, marks=pytest.mark.long)])
def test_enabling_event_keeps_charset_collation_and_sql_mode(pool, tmp_path, release):
    server = pool.server(release)
    server.sql(*accounts(server.binaries), "CREATE DATABASE shop")
    disabled = "DISABLE ON REPLICA" if release == MYSQL else "DISABLE ON SLAVE"
    create = f"CREATE EVENT shop.`{{}}` ON SCHEDULE EVERY 1 DAY {disabled} DO SET @a = 'Grüße'"
    with closing(server.connect()) as connection:
        for name, charset, collation in (("größe", "latin1", "latin1_german2_ci"), ("bin", "utf8mb4", "utf8mb4_bin")):
            connection.set_character_set(charset, collation)
            connection.query("SET sql_mode = 'PIPES_AS_CONCAT', time_zone = '+05:00'")
            connection.query(create.format(name))
    columns = "EVENT_NAME, DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION, SQL_MODE, TIME_ZONE, EVENT_DEFINITION"
    before = server.sql(f"SELECT {columns} FROM information_schema.EVENTS ORDER BY 1")
    with managed(server, tmp_path) as admin:
        enabled, errors = admin.enable_events(())
    assert (sorted(enabled), errors) == (["`shop`.`bin`", "`shop`.`größe`"], [])
    assert server.sql(f"SELECT {columns} FROM information_schema.EVENTS WHERE STATUS = 'ENABLED' ORDER BY 1") == before


def test_missing_definer_privilege_is_named_for_the_release(pool, tmp_path):
    server = pool.server(MYSQL_8_0, START_FENCED[Flavor.MYSQL])
    server.sql(*accounts(server.binaries), f"REVOKE SET_USER_ID ON *.* FROM {ADMIN_USER}")
    with managed(server, tmp_path) as admin:
        (blocker,) = admin.poll().blockers
    assert blocker.endswith(f"GRANT SET_USER_ID ON *.* TO `{ADMIN_USER}`@`%`")


def test_poll_does_not_crash_mysql_while_a_dump_replaces_its_system_tables(pool, tmp_path):
    server = pool.server(MYSQL)
    server.sql("SET sql_log_bin = 0", *accounts(server.binaries))
    server.sql("SET sql_log_bin = 0", "DROP TABLE mysql.replication_asynchronous_connection_failover")
    with managed(server, tmp_path) as admin:
        assert admin.poll().has_list is None
        # A dump that is loaded by hand sets the GTIDs first.
        server.sql("SET GLOBAL read_only = ON, GLOBAL gtid_purged = '3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5'")
        assert admin.poll(is_routine=True).has_list is None
        assert admin.upstream() is None
        # A dump of all databases is loaded on the source, and reaches the replicas.
        server.sql("SET GLOBAL read_only = OFF")
        assert admin.poll(is_routine=True).has_list is None
        admin.execute(None, admin.dialect.change_source({"HOST": "127.0.0.1", "PORT": server.port, "USER": "nobody"}))
        assert admin.poll(is_routine=True).upstream == admin.upstream()


@pytest.mark.parametrize(
    "release",
    [MYSQL, MARIADB, *(pytest.param(one, marks=pytest.mark.long) for one in (MYSQL_8_0, "mysql-9.7", "mariadb-11.8"))],
)
def test_poll_shows_a_skip_whose_error_no_poll_has_shown(pool, tmp_path, release):
    source = pool.server(release)
    replica = pool.server(release, {"performance-schema": "ON"})
    source.sql(*accounts(source.binaries), "CREATE DATABASE d", "CREATE TABLE d.t (n INT PRIMARY KEY)")
    replicate(replica, Upstream(source.port))
    wait_caught_up(source, replica)

    def fail_at(key):
        replica.sql("SET sql_log_bin = 0", f"INSERT INTO d.t VALUES ({key})")
        source.sql(f"INSERT INTO d.t VALUES ({key})")
        wait_until(lambda: status(replica).sql_error, 60, "the error")
        replica.sql("STOP REPLICA")

    with managed(replica, tmp_path) as admin:
        assert not admin.poll(is_routine=True).quick_skip
        fail_at(1)
        assert admin.poll(is_routine=True).has_applier_error
        replica.sql("SET sql_log_bin = 0", "DELETE FROM d.t", "START REPLICA")
        wait_caught_up(source, replica)
        assert not admin.poll(is_routine=True).quick_skip

        for key in (2, 3):
            fail_at(key)
            gtid = executed_gtids(source).replace(":1-", ":")
            if source.flavor is Flavor.MARIADB:
                replica.sql("SET GLOBAL sql_slave_skip_counter = 1")
            else:
                replica.sql(f"SET gtid_next = '{gtid}'", "BEGIN", "COMMIT")
            if key == 3:  # a later transaction hides the gap from the GTIDs
                source.sql("INSERT INTO d.t VALUES (4)")
            replica.sql("START REPLICA")
            wait_caught_up(source, replica)
            assert admin.poll(is_routine=True).quick_skip == gtid

        replica.sql("STOP REPLICA", "START REPLICA", "FLUSH LOCAL BINARY LOGS")
        source.sql("INSERT INTO d.t VALUES (5)")
        wait_caught_up(source, replica)
        assert admin.poll(is_routine=True).quick_skip == gtid
    with managed(replica, tmp_path) as admin:  # as after an upgrade: the DBA may have repaired the server long ago
        assert not admin.poll(is_routine=True).quick_skip
