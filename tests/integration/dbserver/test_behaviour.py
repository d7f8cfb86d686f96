"""Reading, comparing and carrying a server's behaviour, on every release."""

import json
from contextlib import closing

import pymysql
import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver import init_connect
from kingbus_node.dbserver.behaviour.carry import carry_statement
from kingbus_node.dbserver.behaviour.compare import compare_behaviour, describe_obstacles
from kingbus_node.dbserver.behaviour.read import read_behaviour
from kingbus_node.dbserver.behaviour.variables import needs_restart
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util.addresses import Address
from kingbus_node.util.typed_json import decode, encode

ER_READ_ONLY_VARIABLE, ER_OPTION_PREVENTS_STATEMENT = 1238, 1290
DEFAULTS = ["mysql-8.4", "mariadb-10.11"]


@pytest.fixture(scope="module")
def stock(module_pool):
    """Return a function that gives a release's one server, with the settings that it started with."""
    started = {}

    def server_of(release):
        if release not in started:
            server = module_pool.server(release)
            started[release] = server, read(server)
        server, original = started[release]
        carry(original, server)
        return server

    return server_of


def read(server, user="root"):
    with closing(Login(user).connect(Address("127.0.0.1", server.port))) as connection:
        return read_behaviour(connection)


def carry(source, server):
    """Give the server the settable values, and return their names."""
    own = read(server)
    settable = [one for one in compare_behaviour(source, own) if one.is_settable]
    server.sql(*(carry_statement(Dialect.of(own.version), one.name, one.value) for one in settable))
    return [one.name for one in settable]


@pytest.mark.long(but="*[48]")
@pytest.mark.parametrize("release", RELEASES)
def test_server_takes_each_variable_that_counts_as_settable(stock, release):
    server = stock(release)
    behaviour = read(server)
    dialect = Dialect.of(behaviour.version)
    refused = set()
    for name, value in behaviour.settings.items():
        try:
            server.sql(carry_statement(dialect, name, value))
        except pymysql.MySQLError as error:
            if error.args[0] not in (ER_READ_ONLY_VARIABLE, ER_OPTION_PREVENTS_STATEMENT):
                raise
            refused.add(name)
    assert refused == {name for name, value in behaviour.settings.items() if needs_restart(dialect, name, value)}
    stored = json.dumps(encode(behaviour))
    assert decode(Behaviour, json.loads(stored)) == behaviour == read(server)
    assert len(stored) < 6000


@pytest.mark.parametrize(
    ("old", "new", "decisions"),
    [
        pytest.param("mysql-5.7", "mysql-8.0", [], marks=pytest.mark.long),
        pytest.param("mysql-5.7", "mysql-8.4", ["mysql_native_password"], marks=pytest.mark.long),
        ("mysql-8.0", "mysql-8.4", []),
        ("mysql-8.4", "mysql-9.7", []),
        ("mariadb-10.11", "mariadb-11.8", []),
    ],
)
def test_stock_server_of_the_next_release_takes_the_settings(stock, old, new, decisions):
    source, server = read(stock(old)), stock(new)
    assert carry(source, server)
    assert [one.name for one in compare_behaviour(source, read(server))] == decisions


@pytest.mark.parametrize("release", DEFAULTS)
def test_changed_settings_are_carried(stock, release):
    server = stock(release)
    original = read(server)
    server.sql(
        "SET GLOBAL time_zone = '+02:00', GLOBAL collation_server = utf8mb4_bin, GLOBAL group_concat_max_len = 5000",
        "SET GLOBAL init_connect = 'SET @a = ''é\\\\''', GLOBAL sort_buffer_size = 100000",
        "SET GLOBAL TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "SET GLOBAL optimizer_switch = 'derived_merge=off,index_merge=off'",
    )
    changed = read(server)
    names = {"time_zone", "collation_server", "group_concat_max_len", "init_connect", "transaction_isolation"}
    names.add("optimizer_switch")
    assert changed.settings["optimizer_switch"] == "derived_merge=off"
    assert set(carry(original, server)) - {"character_set_server"} == names
    assert read(server) == original
    carry(changed, server)
    assert read(server) == changed
    assert server.value("SELECT @@GLOBAL.init_connect") == "SET @a = 'é\\'"


@pytest.mark.parametrize("release", DEFAULTS)
def test_global_limits_on_results_cut_nothing(stock, release):
    server = stock(release)
    original = read(server)
    server.sql("SET GLOBAL sql_select_limit = 1, GLOBAL max_join_size = 10")
    with closing(Login("root").connect(Address("127.0.0.1", server.port))) as connection:
        connection.query("SET SESSION sql_select_limit = DEFAULT, sql_big_selects = 0")  # as in the leader's session
        assert read_behaviour(connection).settings.keys() == original.settings.keys()


@pytest.mark.parametrize("own", ["", "SET @a = 1"])
def test_carried_init_connect_stays_behind_the_fence(stock, own):
    server = stock("mariadb-10.11")
    original = read(server)
    dialect = Dialect.of(original.version)
    server.sql(f"SET GLOBAL init_connect = {quote(init_connect.fenced(own, scheduler=True))}")
    try:
        for value in ("SET @b = 2; SET @c = 3", ""):
            server.sql(carry_statement(dialect, "init_connect", value))
            assert server.value("SELECT @@GLOBAL.init_connect") == init_connect.fenced(value, scheduler=True)
        assert read(server) == original
    finally:
        server.sql("SET GLOBAL init_connect = ''")


def test_accounts_of_a_missing_authentication_plugin_are_named(stock):
    old, new = stock("mysql-8.0"), stock("mysql-9.7")
    old.sql(
        "CREATE USER ann IDENTIFIED WITH mysql_native_password BY 'x'",
        "CREATE USER gone IDENTIFIED WITH mysql_native_password BY 'x' ACCOUNT LOCK",
    )
    try:
        obstacles = describe_obstacles(compare_behaviour(read(old), read(new)))
        assert "mysql_native_password, so ann@% could not log in" in obstacles
        assert not describe_obstacles(compare_behaviour(read(old), read(new), ["MySQL-Native-Password"]))
    finally:
        old.sql("DROP USER ann, gone")


@pytest.mark.parametrize("release", DEFAULTS)
def test_objects_outside_databases_are_compared(pool, release):
    server = pool.server(release)
    original = read(server)
    server.sql("CREATE SERVER branch FOREIGN DATA WRAPPER mysql OPTIONS (HOST 'b', PASSWORD 'hidden')")
    if server.flavor is Flavor.MYSQL:
        definition = server.value(
            "SELECT DEFINITION FROM information_schema.ST_SPATIAL_REFERENCE_SYSTEMS WHERE SRS_ID = 3857"
        )
        server.sql(
            "INSTALL PLUGIN clone SONAME 'mysql_clone.so'",
            "INSTALL COMPONENT 'file://component_validate_password'",
            "CREATE FUNCTION service_release_locks RETURNS INT SONAME 'locking_service.so'",
            f"CREATE SPATIAL REFERENCE SYSTEM 123456 NAME 'yard' DEFINITION {quote(definition)}",
        )
        names = ["validate_password", "service_release_locks", "123456", "branch"]
    else:
        server.sql(
            "INSTALL SONAME 'auth_ed25519'",
            "CREATE USER ann IDENTIFIED VIA unix_socket OR ed25519 USING PASSWORD('x')",
            "INSTALL SONAME 'simple_password_check'",
        )
        names = ["simple_password_check", "branch", "ed25519"]
    changed = read(server)
    assert [one.name for one in compare_behaviour(changed, original)] == names
    assert [one.name for one in compare_behaviour(original, changed)] == names[:1]
    assert "hidden" not in repr(changed)


@pytest.mark.parametrize("release", DEFAULTS)
def test_hidden_system_tables_are_one_unknown(stock, release):
    server = stock(release)
    server.sql("CREATE USER IF NOT EXISTS guest")
    (difference,) = compare_behaviour(read(server, "guest"), read(server))
    assert (difference.name, difference.is_unknown) == ("system_tables", True)


@pytest.mark.parametrize("release", DEFAULTS)
def test_locked_system_table_fails_the_read_at_once(stock, release):
    server = stock(release)
    with closing(server.connect()) as holder:
        holder.query("LOCK TABLES mysql.func WRITE")
        with pytest.raises(ServerError) as raised:
            read(server)
    assert raised.value.code in (1969, 3024)  # the statement's time limit, on MariaDB and MySQL
