"""The account of `query_as` reads no more than its filter allows, and no replica stops at its statements."""

from contextlib import closing

import pymysql
import pytest
from support.errors import refused
from support.servers.providers import ADMIN_PASSWORD, ADMIN_USER, CLOUD_SQL, OLD_RDS, imitate
from support.servers.query_accounts import set_up_account, source_account

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up

USER, PASSWORD = "cdc", "Known-only-to-2-nodes"
TABLES = ("shop.orders", "shop.cards", "my_db.a", "myxdb.a", "reports.own", "reports.pay", "hr.pay", "mysql.user")
NARROW = {"include": ["shop.*", "my_db.*", "reports.*", "hr.later"], "exclude": ["shop.cards"]}
RELEASES = [
    "mysql-8.4",
    "mariadb-10.11",
    *(pytest.param(release, marks=pytest.mark.long) for release in ("mysql-5.7", "mysql-9.7", "mariadb-11.8")),
]


def create_tables(server):
    server.sql(
        *(f"CREATE DATABASE {name}" for name in ("shop", "my_db", "myxdb", "reports", "hr")),
        *(f"CREATE TABLE {name} (id INT PRIMARY KEY)" for name in TABLES if name not in ("reports.pay", "mysql.user")),
        "CREATE VIEW reports.pay AS SELECT id FROM hr.pay",
    )


def readable(server, tables=TABLES):
    def may_read(table):
        try:
            connection.cursor().execute(f"SELECT * FROM {table} LIMIT 0")
        except pymysql.OperationalError:
            return False
        return True

    with closing(connect(server.port, user=USER, password=PASSWORD)) as connection:
        return set(filter(may_read, tables))


def unlogged(server, *statements):
    server.sql("SET sql_log_bin = 0", *statements)


@pytest.mark.parametrize("release", RELEASES)
def test_grants_follow_the_filter_on_source_and_replica(pool, release):
    source, replica = pool.server(release), pool.server(release)
    create_tables(source)
    replicate(replica, Upstream(source.port))
    wait_caught_up(source, replica)
    unlogged(replica, "DROP TABLE reports.own")  # as on a replica with filters of its own
    if source.flavor is Flavor.MARIADB:
        unlogged(source, "INSTALL SONAME 'simple_password_check'")  # then it refuses a hash

    unlogged(replica, f"CREATE USER {USER}")
    with refused(Reason.ACCOUNT):
        set_up_account(source, USER, PASSWORD, NARROW, candidates=[replica], is_new=True)
    unlogged(replica, f"DROP USER {USER}")

    gaps = set_up_account(source, USER, PASSWORD, NARROW, candidates=[replica], is_new=True)
    assert [gap.split()[5] for gap in gaps] == ["reports", "shop"]
    source.sql("CREATE TABLE hr.later (id INT PRIMARY KEY)", "CREATE TABLE my_db.later (id INT PRIMARY KEY)")
    wait_caught_up(source, replica)
    later = ("hr.later", "my_db.later")
    assert readable(source, TABLES + later) == {"shop.orders", "my_db.a", "reports.own", *later}
    assert replica.sql(f"SHOW GRANTS FOR {USER}") == source.sql(f"SHOW GRANTS FOR {USER}")
    assert not any("CREATE" in grant for (grant,) in source.sql(f"SHOW GRANTS FOR {USER}"))

    logged = executed_gtids(source)
    set_up_account(source, USER, PASSWORD, NARROW, candidates=[replica])
    assert executed_gtids(source) == logged

    set_up_account(source, USER, PASSWORD)
    assert readable(source) == set(TABLES) - {"mysql.user"}
    wait_caught_up(source, replica)
    unlogged(replica, f"DROP USER {USER}")  # so it has nothing to revoke
    set_up_account(source, USER, PASSWORD, {"include": ["shop.orders"]})
    wait_caught_up(source, replica)
    assert readable(source) == readable(replica) == {"shop.orders"}

    source.sql(f"GRANT SELECT (id) ON hr.pay TO {USER}")
    with source_account(source, USER, PASSWORD) as account:
        assert "hr.pay" in str(account.find_leak(TableFilter(("shop.orders",))))
        assert account.is_ours()
        account.drop()
    wait_caught_up(source, replica)
    assert not replica.sql(f"SELECT 1 FROM mysql.user WHERE User = '{USER}'")

    binlogs = b"".join(
        file.read_bytes() for server in (source, replica) for file in server.directory.rglob("binlog.0*")
    )
    assert b"CREATE USER IF NOT EXISTS" in binlogs
    assert PASSWORD.encode() not in binlogs


UNQUOTED, ANSI = "SET sql_quote_show_create = 0", "SET sql_mode = 'ANSI'"
MERGE = "CREATE TABLE {db}.x (id INT) ENGINE = MERGE UNION = "
FUNCTION = "CREATE FUNCTION {db}.Pay() RETURNS INT READS SQL DATA RETURN (SELECT id FROM hr.pay)"
LEAKING = {  # by database, in which x has the hidden row
    "unquoted": [UNQUOTED, "CREATE VIEW x AS SELECT id FROM hr.pay"],
    "ansi": [ANSI, """CREATE VIEW x AS SELECT id, 'a' || 'b' AS "c`d" FROM "hr"."pay\""""],
    "spelled": ["CREATE VIEW x AS SELECT id FROM `H``R é`.Pay"],
    "strings": [r"CREATE VIEW x AS SELECT id, 'it''s \\' AS a, '`' AS b, '#' AS c FROM hr.pay WHERE 'x' = 'x'"],
    "plain": ["SET sql_mode = 'NO_BACKSLASH_ESCAPES'", r"CREATE VIEW x AS SELECT id, '\' AS a FROM hr.pay"],
    "bytes": [b"CREATE VIEW x AS SELECT id, _binary'\xff\x00' AS a, '\xf0\x9f\x98\x80' AS b FROM hr.pay"],
    "inside": [
        "CREATE VIEW x AS SELECT (SELECT p.id FROM own o RIGHT JOIN (hr.pay p LEFT JOIN own q ON 1) ON 1) AS id"
    ],
    "stacked": ["CREATE VIEW x AS SELECT id FROM unquoted.x"],
    "called": [FUNCTION, "CREATE VIEW x AS SELECT pay() AS id"],
    "bare": [FUNCTION, UNQUOTED, "CREATE VIEW x AS SELECT pay() AS id"],
    "abroad": [UNQUOTED, "CREATE VIEW x AS SELECT called.pay() AS id"],
    "merged": [MERGE + "(own, hr.pay)"],
    "viewed": ["CREATE VIEW x AS SELECT id FROM merged.x"],
    "broken": ["CREATE VIEW x AS SELECT id FROM old.pay"],  # these two while the grants are planned
    "partless": [MERGE + "(own, old.pay)"],
}
HARMLESS = {
    "joined": [UNQUOTED, "CREATE VIEW x AS SELECT COUNT(*) AS id FROM own AS hr JOIN merged.own USING (id)"],
    "united": [MERGE + "(own, merged.own)"],
}


@pytest.mark.parametrize("release", RELEASES)
def test_no_view_or_merge_table_shows_a_hidden_row(pool, release):
    source, cases = pool.server(release), LEAKING | HARMLESS
    for database, table in (("hr", "pay"), ("old", "pay"), ("`H``R é`", "Pay")):
        source.sql(f"CREATE DATABASE {database}", f"CREATE TABLE {database}.{table} (id INT) ENGINE = MyISAM")
        source.sql(f"INSERT INTO {database}.{table} VALUES (7)")
    for db, statements in cases.items():
        source.sql(
            *(f"CREATE DATABASE {db}", f"USE {db}", "CREATE TABLE own (id INT) ENGINE = MyISAM"),
            *(one if isinstance(one, bytes) else one.replace("{db}", db) for one in statements),
        )
    assert {db for db in cases if source.value(f"SELECT id FROM {db}.x") == 7} == set(LEAKING)
    source.sql("SET GLOBAL sql_quote_show_create = 0, GLOBAL sql_mode = 'ANSI'")
    tables = {"include": [f"{db}.*" for db in cases]}
    own, indirect = ([f"{db}.{name}" for db in cases] for name in ("own", "x"))

    source.sql("RENAME TABLE old.pay TO old.away", "FLUSH TABLES")
    set_up_account(source, USER, PASSWORD, tables)
    source.sql("RENAME TABLE old.away TO old.pay")
    assert readable(source, own + indirect) == {*own, *(f"{db}.x" for db in HARMLESS)}

    source.sql("CREATE VIEW joined.later AS SELECT id FROM hr.pay")
    with source_account(source, USER, PASSWORD) as account:  # as for an account that is only checked
        assert "joined.later" in str(account.find_leak(TableFilter.parse(tables)))
    set_up_account(source, USER, PASSWORD, tables)
    assert readable(source, ["joined.own", "joined.later"]) == {"joined.own"}

    source.sql("CREATE SQL SECURITY INVOKER VIEW united.safe AS SELECT id FROM hr.pay")
    with source_account(source, USER, PASSWORD) as account:
        assert account.find_leak(TableFilter.parse(tables)) is None


@pytest.mark.parametrize("release", ["mariadb-10.11", pytest.param("mysql-5.7", marks=pytest.mark.long)])
def test_source_that_ignores_case_and_audits_logins(pool, release):
    source = pool.server(release, {"lower-case-table-names": 1})
    create_tables(source)
    source.sql("CREATE TABLE hr.logins (id INT)", "SET GLOBAL init_connect = 'INSERT INTO hr.logins VALUES (1)'")
    tables = {"include": ["SHOP.*", "My_DB.*"], "exclude": ["Shop.CARDS"]}
    with refused(Reason.LOGIN, naming="init_connect needs"):
        set_up_account(source, USER, PASSWORD, tables)
    with source_account(source, USER, PASSWORD) as account:
        assert account.is_ours()

    source.sql(f"GRANT INSERT ON hr.logins TO {USER}")
    logged = source.sql("SHOW BINARY LOGS")
    with source_account(source, USER, PASSWORD) as account:
        account.plan(TableFilter.parse(tables))
        account.create()
        assert source.sql("SHOW BINARY LOGS") == logged
        assert account.find_leak(TableFilter.parse(tables)) is None
    assert readable(source) == {"shop.orders", "my_db.a"}


@pytest.mark.parametrize(
    ("release", "service"),
    [pytest.param("mysql-8.4", CLOUD_SQL, id="cloud-sql"), pytest.param("mariadb-10.11", OLD_RDS, id="rds")],
)
@pytest.mark.long(but="cloud-sql")
def test_administrator_of_a_managed_service_sets_up_the_account(pool, release, service):
    source = pool.server(release, service.options)
    imitate(source, service)
    create_tables(source)
    login = Login(ADMIN_USER, ADMIN_PASSWORD.encode())
    set_up_account(source, USER, PASSWORD, NARROW, login=login)
    assert readable(source) == {"shop.orders", "my_db.a", "reports.own"}
    set_up_account(source, USER, PASSWORD, login=login)
    assert readable(source) == set(TABLES) - {"mysql.user"}
    set_up_account(source, USER, PASSWORD, {"include": ["my_db.*"]}, login=login)
    assert readable(source) == {"my_db.a"}
    with source_account(source, USER, PASSWORD, login=login) as account:
        account.drop()
    assert not source.sql(f"SELECT 1 FROM mysql.user WHERE User = '{USER}'")
