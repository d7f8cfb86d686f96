"""A filtered user gets queries through `query_as` only if its account cannot read the binlog at the source."""

import itertools
from contextlib import closing

import pymysql
import pytest
from support.clients.passthrough import ONE_WORKER, rows
from support.filters.testbed import FilterTestbed
from support.testbeds.chain import SOURCE

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD
from kingbus_node.demo.waiting import wait_until
from kingbus_node.wire.errors import ErrorCode

ORDERS = {"include": ["shop.orders"]}
READER = {"privileges": ["REPLICATION SLAVE", "REPLICATION CLIENT"], "query_as": {"user": "cdc", "password": "pw"}}
USERS = {
    "orders": {**READER, "tables": ORDERS},
    "no_position": {**READER, "tables": ORDERS, "privileges": ["REPLICATION SLAVE"]},
    "unfiltered": READER,
}
DYNAMIC_SQL = ("SET @text = 'SHOW BINLOG EVENTS'", "PREPARE events FROM @text", "EXECUTE events")
ROLES = (f"role_{number}" for number in itertools.count())


@pytest.fixture(scope="module", params=list(Flavor), ids=str)
def started(request, module_pool):
    with closing(FilterTestbed(module_pool, SOURCE[request.param], USERS, settings=ONE_WORKER)) as testbed:
        testbed.source.sql(
            "CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY)", "INSERT shop.orders VALUES (1)"
        )
        testbed.wait_node()
        yield testbed


@pytest.fixture
def testbed(started):
    """The testbed, with an account that has only the grants for a snapshot."""
    started.source.sql(
        *("DROP USER IF EXISTS cdc", "CREATE USER cdc IDENTIFIED BY 'pw'"),
        *("GRANT SELECT ON shop.orders TO cdc", "GRANT RELOAD ON *.* TO cdc"),
    )
    if started.source.flavor is Flavor.MYSQL:
        started.source.sql("GRANT REPLICATION CLIENT ON *.* TO cdc")
    return started


def connect(testbed, user="orders"):
    login = {"user": user, "password": REPLICATION_PASSWORD, "ssl_disabled": True, "autocommit": True}
    return closing(pymysql.connect(host="127.0.0.1", port=testbed.node.port, read_timeout=120, **login))


def failure(session, *statements):
    """Return the number and the text of the error at which the statements stop, or None."""
    try:
        for statement in statements:
            rows(session, statement)
    except pymysql.Error as error:
        return error.args
    return None


def assert_denied(testbed, privilege):
    with connect(testbed) as session:
        for statements in (["SELECT * FROM shop.orders"], DYNAMIC_SQL, ["BEGIN NOT ATOMIC SHOW BINLOG EVENTS; END"]):
            code, text = failure(session, *statements)
            assert (code, f"Revoke {privilege} ON *.*" in text) == (ErrorCode.TABLEACCESS_DENIED, True), text
        assert rows(session, "SHOW BINARY LOGS")  # the node still answers


def test_account_without_binlog_privileges_gets_its_rows_and_a_position(testbed):
    show = "SHOW BINARY LOG STATUS" if testbed.source.flavor is Flavor.MYSQL else "SHOW MASTER STATUS"
    with connect(testbed) as session:
        rows(session, "FLUSH TABLES WITH READ LOCK")
        assert rows(session, show) == testbed.source.sql(show)
        rows(session, "UNLOCK TABLES")
        assert rows(session, "SELECT * FROM shop.orders") == [(1,)]
        assert failure(session, *DYNAMIC_SQL)[0] in (ErrorCode.SPECIFIC_ACCESS_DENIED, ErrorCode.UNSUPPORTED_PS)
    if testbed.source.flavor is Flavor.MARIADB:
        with connect(testbed, "no_position") as session:
            assert failure(session, show)[0] == ErrorCode.SPECIFIC_ACCESS_DENIED


def test_privilege_that_reads_the_binlog_denies_queries_until_it_is_revoked(testbed):
    mariadb = ["BINLOG MONITOR", "SLAVE MONITOR"] if testbed.source.flavor is Flavor.MARIADB else []
    for privilege in ("REPLICATION SLAVE", "SUPER", "FILE", *mariadb):
        testbed.source.sql(f"GRANT {privilege} ON *.* TO cdc")
        assert_denied(testbed, privilege)
        with connect(testbed, "unfiltered") as session:
            assert rows(session, "SELECT * FROM shop.orders") == [(1,)]
        testbed.source.sql(f"REVOKE {privilege} ON *.* FROM cdc")
    with connect(testbed) as session:
        assert rows(session, "SELECT * FROM shop.orders") == [(1,)]
    testbed.source.sql("GRANT ALL ON *.* TO cdc")
    with connect(testbed) as session:
        assert failure(session, "SELECT 1")[0] == ErrorCode.TABLEACCESS_DENIED


def test_privilege_of_an_inactive_role_s_role_counts(testbed):
    harmless, outer, inner = itertools.islice(ROLES, 3)
    testbed.source.sql(*(f"CREATE ROLE {role}" for role in (harmless, outer, inner)), f"GRANT {harmless} TO cdc")
    with connect(testbed) as session:
        assert rows(session, "SELECT CURRENT_ROLE()") in ([(None,)], [("NONE",)])
    testbed.source.sql(
        f"GRANT REPLICATION SLAVE ON *.* TO {inner}", f"GRANT {inner} TO {outer}", f"GRANT {outer} TO cdc"
    )
    assert_denied(testbed, "REPLICATION SLAVE")


def test_source_s_select_limit_hides_neither_its_identity_nor_a_role(testbed):
    role = next(ROLES)
    testbed.source.sql(f"CREATE ROLE {role}", f"GRANT REPLICATION SLAVE ON *.* TO {role}", f"GRANT {role} TO cdc")
    testbed.source.sql("SET GLOBAL sql_select_limit = 0")
    try:
        assert_denied(testbed, "REPLICATION SLAVE")
    finally:
        testbed.source.sql("SET GLOBAL sql_select_limit = DEFAULT")


def test_privilege_that_every_account_has_counts(testbed):
    role = next(ROLES)
    give, take = (f"GRANT {role} TO PUBLIC", f"REVOKE {role} FROM PUBLIC")
    if testbed.source.flavor is Flavor.MYSQL:
        give, take = (f"SET GLOBAL mandatory_roles = '{roles}'" for roles in (role, ""))
    testbed.source.sql(f"CREATE ROLE {role}", f"GRANT REPLICATION SLAVE ON *.* TO {role}", give)
    try:
        assert_denied(testbed, "REPLICATION SLAVE")
    finally:
        testbed.source.sql(take)


@pytest.mark.parametrize(
    ("user", "before"), [("unlimited", READER), ("wide", {**READER, "tables": {"include": ["shop.*"]}})]
)
def test_open_session_ends_when_its_user_gets_a_new_filter(testbed, user, before):
    testbed.set_users({**USERS, user: before})

    def log_in():
        try:
            return connect(testbed, user)
        except pymysql.OperationalError:
            return None

    with wait_until(log_in, 60, "the new user") as session:
        testbed.set_users({**USERS, user: USERS["orders"]})
        code, text = wait_until(lambda: failure(session, "SELECT 1"), 60, "the session to end")
    assert (code, "table filter" in text) == (ErrorCode.SERVER_SHUTDOWN, True)
