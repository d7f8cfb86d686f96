"""Administering single servers with unusual configurations, without a cluster."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pymysql
import pytest
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0
from support.servers.chain import SOURCE
from support.servers.documents import statements
from support.servers.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import Failover, SourceSettings
from kingbus_node.demo.servers.instance import Server, connect
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, APPLICATION, accounts
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.failover.server.base import ManagedServer
from kingbus_node.failover.server.connect import connect_admin
from kingbus_node.failover.server.status import AccessMode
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
        assert admin.poll().access_mode is AccessMode.READ_WRITE
        admin.set_read_only()
        admin.fence()
        with pytest.raises(pymysql.err.OperationalError):
            client.cursor().execute("SELECT 1")
        admin.make_writable()
        assert admin.poll().access_mode is AccessMode.READ_WRITE


def test_access_mode_changes_despite_corrupt_mariadb_event_table(pool: Pool, tmp_path: Path) -> None:
    """Its scheduler is off, and cannot be set to any value."""
    server = pool.server(SOURCE[Flavor.MARIADB])
    server.sql(*accounts(server.binaries), "ALTER TABLE mysql.event DROP COLUMN body_utf8")
    server.stop()
    server.start()
    with managed(server, tmp_path) as admin:
        admin.set_read_only()
        assert admin.poll().access_mode is AccessMode.READ_ONLY
        admin.make_writable(events=True)
        assert admin.poll().access_mode is AccessMode.READ_WRITE


@pytest.mark.parametrize(("release", "admitted"), [("mariadb-10.11", True), ("mariadb-11.8", False)])
def test_super_admits_reader_to_fenced_mariadb_only_before_11(pool, tmp_path, release, admitted):
    server = pool.server(release)
    server.sql(*accounts(server.binaries), "CREATE USER reader@'%'", "GRANT SUPER ON *.* TO reader@'%'")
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


@pytest.mark.parametrize(("source_release", "replica_release"), [(MYSQL_8_0, MYSQL), (MYSQL, MYSQL_8_0)])
@pytest.mark.long(but=f"{MYSQL_8_0}-{MYSQL}")
def test_documented_grants_suffice_and_replicate_across_versions(pool, tmp_path, source_release, replica_release):
    durable = {"innodb-flush-log-at-trx-commit": 1}
    source, replica = pool.server(source_release, durable), pool.server(replica_release, durable)
    replicate(replica, Upstream(source.port))
    on_the_source, on_each_server = statements("docs/failover.md", "## Set it up")[:2]
    source.sql("CREATE USER kingbus@'%'", *(one.replace("opens-and-closes", "secret") for one in on_the_source))
    wait_caught_up(source, replica)
    for server, privilege in ((source, source_release), (replica, replica_release)):
        privilege = "SET_USER_ID" if privilege == MYSQL_8_0 else "SET_ANY_DEFINER"
        with managed(server, tmp_path) as admin:
            assert f"GRANT {privilege} ON *.* is missing" in str(admin.poll().blockers)
            server.sql(*(one.replace("SET_ANY_DEFINER", privilege) for one in on_each_server))
        with managed(server, tmp_path) as admin:
            assert admin.poll().blockers == ()
    source.sql("CREATE DATABASE afterwards")
    wait_caught_up(source, replica)
