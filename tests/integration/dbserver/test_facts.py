"""Each fact, and the dialect's statements, on every server release."""

from contextlib import ExitStack, closing

import pytest
from support.failover.hook import run_hook

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver import init_connect
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.access import Access, AccessMode, read_access, read_init_connect
from kingbus_node.dbserver.facts.binlog_files import (
    read_binlog_engine,
    read_gtid_position,
    read_gtid_purged,
    read_listed_events,
)
from kingbus_node.dbserver.facts.binlog_retention import Expiry, read_binlog_retention
from kingbus_node.dbserver.facts.binlog_status import check_may_list_binlogs, read_binlog_status
from kingbus_node.dbserver.facts.channels import read_channels, read_running_sources
from kingbus_node.dbserver.facts.ddl_counters import read_ddl_counters
from kingbus_node.dbserver.facts.drain import mark_sql, read_drained
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.semi_sync import read_semi_sync
from kingbus_node.dbserver.facts.sessions import (
    read_application_users,
    read_binlog_readers,
    read_registered_replicas,
    read_sessions,
)
from kingbus_node.dbserver.facts.table_lists import read_unopened_memory_tables
from kingbus_node.dbserver.facts.variables import (
    read_persisted,
    read_set_since_start,
    read_status,
    read_variable,
    read_variables,
)
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address

SOURCE_OPTIONS = {"binlog-ignore-db": "scratch", "performance-schema": "ON"}
REPLICA_OPTIONS = {"replicate-wild-ignore-table": "scratch.%"}


@pytest.fixture(scope="module", params=RELEASES)
def source(request, module_pool):
    server = module_pool.server(request.param, SOURCE_OPTIONS)
    server.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY AUTO_INCREMENT)")
    yield server
    server.kill()


@pytest.fixture(scope="module")
def replica(source, module_pool):
    """Yield a replica that the dialect's own statements have set up."""
    server = module_pool.server(source.binaries.release.name, REPLICA_OPTIONS)
    options = {"HOST": "127.0.0.1", "PORT": source.port, "USER": REPLICATION_USER, "PASSWORD": REPLICATION_PASSWORD}
    with closing(Login("root").connect(address(server))) as connection:
        dialect = connection.dialect
        options |= {"GET_PUBLIC_KEY": 1} if source.public_key else {"SSL": 0}
        connection.query(dialect.change_source({**options, "AUTO_POSITION": 1, "CONNECT_RETRY": 7}))
        connection.query(dialect.start_replica())
    wait_caught_up(source, server)
    yield server
    server.kill()


@pytest.fixture
def connect():
    with ExitStack() as stack:
        yield lambda server, user="root": stack.enter_context(closing(Login(user).connect(address(server))))


def address(server):
    return Address("127.0.0.1", server.port)


def test_dialect_has_the_flavor_and_version(source, connect):
    dialect = connect(source).dialect
    assert (dialect.flavor, dialect.version_text) == (source.flavor, source.value("SELECT VERSION()"))
    assert ".".join(map(str, dialect.version[:2])) == source.binaries.release.name.partition("-")[2]


def test_dialect_names_variables_and_privileges_that_exist(source, connect):
    server = connect(source)
    dialect = server.dialect
    for name in (dialect.identity_variable, dialect.position_variable, dialect.time_limit_variable):
        assert read_variable(server, name) is not None
    capabilities = {
        "server_uuid": dialect.has_server_uuid,
        "gtid_mode": dialect.has_gtid_mode,
        "super_read_only": dialect.has_super_read_only,
        "offline_mode": dialect.has_offline_mode,
        "persisted_globals_load": dialect.has_set_persist,
    }
    assert {name: read_variable(server, name) is not None for name in capabilities} == capabilities
    wanted = [dialect.binlog_monitor_privilege, dialect.replica_monitor_privilege]
    if dialect.can_be_managed:
        wanted += [*dialect.admin_privileges, dialect.fence_privilege]
    source.sql("SET sql_log_bin = 0", "CREATE USER named@'%'")
    before = read_grants(server, "named@'%'")
    source.sql("SET sql_log_bin = 0", before.statement(before.missing(wanted)))
    assert read_grants(server, "named@'%'").global_privileges == set(wanted)


def test_identity(source, connect):
    identity = read_identity(connect(source))
    assert identity.server_id == source.server_id
    if source.flavor is Flavor.MYSQL:
        assert identity.key == f"uuid:{source.value('SELECT @@server_uuid')}"
    else:
        assert identity.key == f"server_id:{source.server_id}"


def test_variables_are_whole_and_found_by_both_names(source, connect):
    server, long = connect(source), "DO 1; " * 400
    server.query(f"SET GLOBAL init_slave = '{long}'")
    for variables in (read_variables(server), read_variables(server, ["init_replica", "slave_exec_mode", "nonesuch"])):
        assert variables["init_replica"] == variables["init_slave"] == long
        assert variables["replica_exec_mode"] == "STRICT"
        assert "nonesuch" not in variables
    assert read_variable(server, "nonesuch") is None


def test_persisted_variables(source, connect):
    server = connect(source)
    if server.dialect.has_set_persist:
        server.query("SET PERSIST_ONLY max_connect_errors = 77")
        assert read_persisted(server) == {"max_connect_errors": "77"}
    else:
        with pytest.raises(QueryError):
            server.query("SET PERSIST_ONLY max_connect_errors = 77")
        assert read_persisted(server) == {}


def test_gtids_of_a_source_and_its_replica(source, replica, connect):
    before = read_gtids(connect(source))
    source.sql("INSERT INTO shop.orders VALUES ()")
    wait_caught_up(source, replica)
    written, replicated = read_gtids(connect(source)), read_gtids(connect(replica))
    variable = "gtid_executed" if source.flavor is Flavor.MYSQL else "gtid_binlog_state"
    assert str(written.executed) == source.value(f"SELECT @@GLOBAL.{variable}") != str(before.executed)
    assert replicated.executed == written.executed
    assert not written.applied
    assert str(replicated.applied) == ("" if source.flavor is Flavor.MYSQL else str(written.executed))


def test_binlog_status_has_the_end_and_the_filters(source, connect):
    status = read_binlog_status(connect(source))
    assert status.end == tuple(source.sql("SHOW BINARY LOGS")[-1][:2])
    assert status.filters == {"binlog_ignore_db": "scratch"}


def test_channel_has_its_state_and_all_its_filters(source, replica, connect):
    server = connect(replica)
    dialect = server.dialect
    assert read_channels(connect(source)) == ()
    wait_until(lambda: read_channels(server)[0].is_working, 60, "replication")
    (channel,) = read_channels(server)
    assert (channel.name, channel.address, channel.user) == ("", address(source), REPLICATION_USER)
    assert channel.source == read_identity(connect(source))
    assert (channel.by_gtid, channel.options["CONNECT_RETRY"]) == (True, 7)
    assert channel.filters == {"Wild_Ignore_Table": "scratch.%"}

    server.query(dialect.stop_replica(thread="IO_THREAD"))
    (channel,) = read_channels(server)
    assert (channel.receiving, channel.connected, channel.applying) == (False, False, True)
    server.query(dialect.stop_replica())
    by_position = dialect.change_source({"AUTO_POSITION": 0, "DELAY": 5})
    by_gtid = dialect.change_source({"AUTO_POSITION": 1, "DELAY": 0})
    if source.flavor is Flavor.MYSQL:  # since 8.3, it refuses this filter with gtid_mode = ON
        replica.sql("SET GLOBAL gtid_mode = ON_PERMISSIVE")
    try:
        server.query(f"{by_position}, IGNORE_SERVER_IDS = (77)")
        (channel,) = read_channels(server)
        assert (channel.by_gtid, channel.applying, channel.delay) == (False, False, 5)
        assert channel.filter_options == ["replicate_wild_ignore_table", "replicate_ignore_server_ids"]
    finally:
        server.query(f"{by_position}, IGNORE_SERVER_IDS = ()")
        if source.flavor is Flavor.MYSQL:
            replica.sql("SET GLOBAL gtid_mode = ON")
        server.query(by_gtid)
        server.query(dialect.start_replica())


def test_sessions_and_registered_replicas(source, replica, connect):
    server = connect(source)
    wait_until(lambda: len(read_binlog_readers(server)) == 1, 60, "the replica's dump")
    assert [reader.user for reader in read_binlog_readers(server)] == [REPLICATION_USER]
    own = {one.id: one for one in read_sessions(server)}[int(server.value("SELECT CONNECTION_ID()"))]
    assert (own.user, own.command, own.statement, own.reads_binlog) == ("root", "Query", "SHOW PROCESSLIST", False)
    assert read_registered_replicas(server) == (read_identity(connect(replica)),)


@pytest.mark.parametrize("session", ["sql_mode = ''", "sql_mode = 'ANSI_QUOTES'", "sql_quote_show_create = 0"])
def test_grants_include_roles_and_partial_revokes(source, connect, session):
    root, account = connect(source), "`o'd``d`@`%`"
    root.query("SET sql_log_bin = 0")
    root.query(f"DROP USER IF EXISTS {account}")
    root.query(f"CREATE USER {account}")
    root.query(f"GRANT SELECT, RELOAD ON *.* TO {account}")
    root.query(f"GRANT INSERT ON shop.* TO {account} WITH GRANT OPTION")
    missing = ["PROCESS", "INSERT"]
    if not source.binaries.release.is_mysql_5:
        root.query("CREATE ROLE IF NOT EXISTS watcher")
        root.query("GRANT PROCESS ON *.* TO watcher")
        root.query(f"GRANT watcher TO {account}")
        root.query(f"SET DEFAULT ROLE watcher {'TO' if source.flavor is Flavor.MYSQL else 'FOR'} {account}")
        missing = ["INSERT"]
    if read_variable(root, "partial_revokes") is not None:
        root.query("SET GLOBAL partial_revokes = ON")
        root.query(f"REVOKE SELECT ON shop.* FROM {account}")
        missing = ["SELECT", "INSERT"]
    wanted = ["SELECT", "RELOAD", "PROCESS", "INSERT"]

    server = connect(source, "o'd`d")
    server.query(f"SET SESSION {session}")
    grants = read_grants(server)
    assert grants.missing(wanted) == missing
    assert grants.has("INSERT", "shop.*")
    assert grants.has("SELECT", "other.*")
    assert not grants.may_grant
    assert read_grants(root).may_grant
    root.query(grants.statement(missing))
    assert read_grants(connect(source, "o'd`d")).missing(wanted) == []


def test_access_mode_sees_the_hooks_fence(source, connect):
    server = connect(source)
    assert read_access(server).mode is AccessMode.READ_WRITE
    server.query("SET GLOBAL read_only = ON")
    assert read_access(server).mode is AccessMode.READ_ONLY
    server.query("SET GLOBAL read_only = OFF")
    run_hook(source, wait=0)
    server = connect(source)
    try:
        assert read_access(server) == Access(is_fenced=True, is_read_only=False)
        assert read_drained(server) is server.dialect.can_be_managed
        if source.flavor is Flavor.MARIADB:  # as the restore script tests it
            assert server.value(f"SELECT {init_connect.IS_FENCED_SQL}") == "1"
    finally:
        unfence = (
            "offline_mode = OFF" if source.flavor is Flavor.MYSQL else f"init_connect = {init_connect.UNFENCED_SQL}"
        )
        server.query(f"SET GLOBAL {unfence}")
        server.query(mark_sql(server.dialect, drained=False))
    assert not read_drained(server)
    assert read_access(server).mode is AccessMode.READ_WRITE


def test_semi_sync(source, connect):
    server = connect(source)
    has_new_names = server.dialect.has_two_semi_sync_plugins
    word = "source" if has_new_names else "master"
    if source.flavor is Flavor.MYSQL:
        assert not read_semi_sync(server).is_installed
        server.query(f"INSTALL PLUGIN rpl_semi_sync_{word} SONAME 'semisync_{word}.so'")
    off = read_semi_sync(server)
    assert (off.is_installed, off.has_old_names, off.is_enabled, off.needed) == (True, not has_new_names, False, 0)
    server.query(f"SET GLOBAL rpl_semi_sync_{word}_timeout = 1, GLOBAL rpl_semi_sync_{word}_enabled = ON")
    try:
        on = read_semi_sync(server)
        assert (on.is_enabled, on.is_active, on.needed, on.timeout, on.clients) == (True, True, 1, 1, 0)
        server.query("INSERT INTO shop.orders VALUES ()")
        timed_out = read_semi_sync(server)
        assert (timed_out.is_active, timed_out.unacknowledged, timed_out.waiting) == (False, 1, 0)
    finally:
        server.query(f"SET GLOBAL rpl_semi_sync_{word}_enabled = OFF")


def test_binlog_events_positions_and_the_privilege_to_list_them(source, connect):
    server, first = connect(source), source.binary_logs()[0]
    assert [event.type for event in read_listed_events(server, first, 1)] == ["Format_desc"]
    assert read_binlog_engine(server) == ""
    if source.flavor is Flavor.MYSQL:
        assert str(read_gtid_purged(server)) == source.value("SELECT @@GLOBAL.gtid_purged")
    else:
        assert read_gtid_purged(server) is None
        end = read_binlog_status(server).end
        assert str(read_gtid_position(server, *end)) == source.value("SELECT @@GLOBAL.gtid_binlog_pos")
        assert read_gtid_position(server, "nonesuch", 4) is None
    check_may_list_binlogs(server)
    source.sql("SET sql_log_bin = 0", "CREATE USER blind@'%'")
    with pytest.raises(Refused):
        check_may_list_binlogs(connect(source, "blind"))


def test_running_sources(source, replica, connect):
    server = connect(replica)
    wait_until(lambda: read_channels(server)[0].is_working, 60, "replication")
    assert read_running_sources(server) == [read_identity(connect(source)).uuid]
    assert read_running_sources(connect(source)) == []


def test_application_users(source, connect):
    source.sql("SET sql_log_bin = 0", "CREATE USER clerk@'%'")
    server = connect(source)
    assert "clerk" not in read_application_users(server)
    connect(source, "clerk")
    assert "clerk" in read_application_users(server)


def test_status_ddl_counters_and_unopened_memory_tables(source, connect):
    server = connect(source)
    server.query("SET sql_log_bin = 0")
    counters, created = read_ddl_counters(server), int(read_status(server, ["com_create_table"])["com_create_table"])
    server.query("CREATE TABLE shop.cache (id INT) ENGINE = MEMORY")
    server.query("ALTER TABLE shop.cache ADD note INT")
    assert read_ddl_counters(server) != counters
    assert read_status(server, ["com_create_table"]) == {"com_create_table": str(created + 1)}
    server.query("FLUSH LOCAL TABLES")
    assert read_unopened_memory_tables(server, "shop") == ["cache"]
    server.query("SELECT * FROM shop.cache")
    assert read_unopened_memory_tables(server, "shop") == []
    server.query("DROP TABLE shop.cache")


def test_init_connect_is_whole_and_known_to_be_set(source, connect):
    server, statements = connect(source), "DO 'é'; " * 200 + "DO 1"
    server.query(f'SET GLOBAL init_connect = "{statements}"')
    try:
        assert read_init_connect(server) == statements
        if source.flavor is Flavor.MARIADB:
            assert {"init_connect", "version"} & read_set_since_start(server) == {"init_connect"}
    finally:
        server.query("SET GLOBAL init_connect = ''")


def test_binlog_retention_follows_each_setting(source, connect):
    reader = connect(source)
    has = read_variables(reader)
    age = "binlog_expire_logs_seconds" if "binlog_expire_logs_seconds" in has else "expire_logs_days"

    def retention(**settings):
        source.sql(*(f"SET GLOBAL {name} = {value}" for name, value in settings.items()))
        found = read_binlog_retention(reader)
        source.sql(*(f"SET GLOBAL {name} = {has[name]}" for name in reversed(settings)))
        return found.expiry, found.seconds, found.max_bytes, found.is_too_short, bool(found.remedy)

    assert not read_binlog_retention(reader).remedy, "the defaults need no warning"
    assert retention(**{age: 0}) == (Expiry.NEVER, None, None, False, False)
    if "expire_logs_days" in has:
        assert retention(**{age: 0} | {"expire_logs_days": 2}) == (Expiry.TIMED, 172800, None, False, False)
    if age != "expire_logs_days":
        assert retention(**{age: 600}) == (Expiry.TIMED, 600, None, True, True)
    if "binlog_expire_logs_auto_purge" in has:
        assert retention(**{age: 600}, binlog_expire_logs_auto_purge="OFF") == (Expiry.NEVER, None, None, False, False)
    if "max_binlog_total_size" in has:
        file = int(has["max_binlog_size"])
        assert retention(max_binlog_total_size=4 * file) == (Expiry.NEVER, None, 4 * file, False, False)
        assert retention(max_binlog_total_size=file) == (Expiry.TIMED, 0, file, True, True)
