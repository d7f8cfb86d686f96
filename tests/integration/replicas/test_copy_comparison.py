"""A filled server is compared with its original, and keeps what belongs to the server and not to the data."""

import json
import os
from contextlib import closing
from unittest import mock

import pymysql
import pytest
from support.jobs.adding_replicas import Shop, address, reason_of, supervised
from support.testbeds.fixtures import Pool

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.markers import Mark, has_unfinished_work, read_marks
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.jobs.copies import fill, replica
from kingbus_node.jobs.copies.marking import marked_tables, remove_marks
from kingbus_node.jobs.copies.own_accounts import kept_accounts, read_own_accounts
from kingbus_node.util.addresses import Address

BOTH = ["mariadb-10.11", pytest.param("mysql-8.4", marks=pytest.mark.long)]
UNLOGGED = "SET sql_log_bin = 0"
SPOIL = "UPDATE shop.orders SET note = 'x' WHERE id = 1"
PROBE = "CREATE USER probe@'127.0.0.1' IDENTIFIED BY '{}'"
VALIDATION = "file://component_validate_password"
NOT_LOADED_AGAIN = mock.patch.object(fill, "load_dump", side_effect=AssertionError("the copy is whole"))


@pytest.fixture(scope="module")
def shop(request: pytest.FixtureRequest, module_pool: Pool) -> Shop:
    shop = Shop(module_pool, request.param)
    shop.source.sql(UNLOGGED, PROBE.format("Of-the-source-1"))
    if shop.is_mysql:
        shop.source.sql("ANALYZE TABLE shop.orders UPDATE HISTOGRAM ON note")
    shop.archive()
    shop.back_up()
    return shop


def session_on(server: Server):
    return closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), job=Job.FILL))


def spoiling(module, step: str, server: Server):
    """Change a row on the server, outside its binlog, after each call of a module's function."""
    real = getattr(module, step)

    def spoil(*arguments, **options):
        result = real(*arguments, **options)
        is_locked = server.sql("SHOW VARIABLES WHERE variable_name = 'super_read_only' AND value = 'ON'")
        server.sql(*(["SET GLOBAL super_read_only = OFF"] if is_locked else []), UNLOGGED, SPOIL)
        return result

    return mock.patch.object(module, step, spoil)


def can_log_in(server: Server, user: str, password: str) -> bool:
    try:
        server.connect(user=user, password=password).close()
    except pymysql.OperationalError:
        return False
    return True


@pytest.mark.parametrize("shop", BOTH, indirect=True)
def test_difference_fails_until_it_is_accepted_and_the_server_is_then_not_copied(shop: Shop, pool: Pool) -> None:
    server, other = (pool.server(shop.release, {"server-id": number}) for number in (70, 71))
    with spoiling(fill, "load_dump", server):
        for options in ((), shop.dumping(), shop.dumping()):  # a backup, a stream, and the same again
            failed = shop.try_add(server, *options)
            assert reason_of(failed) is Reason.DIFFERS
            assert "shop.orders" in str(failed.exception)
            assert server.value("SELECT @@gtid_executed" if shop.is_mysql else "SELECT @@gtid_slave_pos") == ""

    with NOT_LOADED_AGAIN:
        result = json.loads(shop.add(server, *shop.dumping(), "--accept-differences", "-o", "json").stdout)
    assert result["compared"] == "accepted"
    assert ["shop.orders" in line for line in result["differences"]] == [True]
    shop.source.sql("CALL shop.buy()")
    wait_caught_up(shop.source, server)

    server.stop()
    server.start()
    with session_on(server) as session:
        assert read_marks(session) == (Mark.DIFFERS,)
        assert marked_tables(session, Mark.DIFFERS) == [("shop", "orders")]
        assert not has_unfinished_work(session)
    assert not server.sql("SHOW DATABASES LIKE 'kingbus_restore'")
    assert reason_of(shop.try_add(other, *shop.dumping(server))) is Reason.DIFFERS
    with pytest.raises(AssertionError, match=r"differs from the source \(shop.orders\)"):
        shop.back_up(server)

    with session_on(server) as session:
        remove_marks(session, *Mark)
    assert server.sql("SHOW DATABASES LIKE 'kingbus%'") == []


@pytest.mark.parametrize("shop", BOTH, indirect=True)
def test_interrupted_comparison_continues_and_the_probes_account_is_kept(shop: Shop, pool: Pool) -> None:
    server = pool.server(shop.release, {"server-id": 72})
    server.sql(
        UNLOGGED,
        PROBE.format("own"),
        "CREATE USER agent@'127.0.0.1' IDENTIFIED BY 'own', remote IDENTIFIED BY 'own', open@'127.0.0.1'",
        "GRANT SELECT ON shop.* TO agent@'127.0.0.1'",
    )
    with session_on(server) as session:  # in a rebuild, an account with data may be one that the source has dropped
        assert [account.user for account in read_own_accounts(session, ["root"], has_copy=True)] == ["probe"]
    with mock.patch.object(fill, "compare_load", side_effect=OperationError("interrupted", Reason.INTERRUPTED)):
        assert reason_of(shop.try_add(server)) is Reason.INTERRUPTED
    with NOT_LOADED_AGAIN:
        result = json.loads(shop.add(server, "-o", "json").stdout)
    assert (result["compared"], result["compared_tables"]) == ("equal", 2)
    assert sorted(result["kept_accounts"]) == ["'agent'@'127.0.0.1'", "'probe'@'127.0.0.1'"]
    logins = [("probe", "own"), ("agent", "own"), ("app", "sells"), ("remote", "own"), ("open", "")]
    assert [user for user, password in logins if can_log_in(server, user, password)] == ["probe", "agent", "app"]
    server.connect(user="agent", password="own", database="shop").close()
    with session_on(server) as session:
        assert kept_accounts(session) == {("agent", "127.0.0.1"), ("probe", "127.0.0.1")}
    assert server.sql("SHOW DATABASES LIKE 'kingbus%'") == []


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("shop", [*BOTH[:1], "mysql-8.4"], indirect=True)
def test_restore_by_a_role_keeps_the_servers_extensions_and_brings_histograms(shop: Shop, pool: Pool) -> None:
    server, own = pool.server(shop.release), pool.directory / "own.cnf"
    default_role = "SET DEFAULT ROLE admins TO dba" if shop.is_mysql else "SET DEFAULT ROLE admins FOR dba"
    server.sql(
        *(UNLOGGED, "CREATE ROLE admins", "GRANT ALL ON *.* TO admins WITH GRANT OPTION"),
        *("CREATE USER dba IDENTIFIED BY 'only-here'", "GRANT admins TO dba", default_role),
        f"INSTALL COMPONENT '{VALIDATION}'" if shop.is_mysql else "INSTALL SONAME 'ha_blackhole'",
    )
    own.write_text("[client]\nuser = dba\npassword = only-here\n")
    shop.source.sql("FLUSH PRIVILEGES", "CALL shop.buy()")
    shop.archive()
    said = shop.cli(server, "--defaults-file", str(own)).stdout
    assert "Compared 2 tables" in said
    assert server.sql("SELECT * FROM shop.orders") == shop.source.sql("SELECT * FROM shop.orders")
    assert not can_log_in(server, "dba", "only-here")

    server.stop()
    server.options |= {"validate-password.policy": "STRONG"} if shop.is_mysql else {"blackhole": "FORCE"}
    server.start()
    if shop.is_mysql:
        assert server.sql("SELECT table_name FROM information_schema.column_statistics") == [("orders",)]


@pytest.mark.parametrize("shop", ["mysql-8.4"], indirect=True)
def test_clone_is_compared_once_it_has_caught_up_and_gets_its_own_parts_back(shop: Shop, pool: Pool) -> None:
    with mock.patch.dict(os.environ, MYSQLD_PARENT_PID=str(os.getpid())):
        server = pool.server(shop.release, {"server-id": 73})
    server.sql(UNLOGGED, PROBE.format("own"), f"INSTALL COMPONENT '{VALIDATION}'")
    options = ("--from", address(shop.source), "--method", "clone")
    with supervised(server), spoiling(replica, "clone", server):
        failed = shop.try_add(server, *options)
    assert reason_of(failed) is Reason.DIFFERS
    assert "shop.orders" in str(failed.exception)

    with mock.patch.object(replica, "clone", side_effect=AssertionError("the copy is whole")):
        result = json.loads(shop.add(server, *options, "--accept-differences", "-o", "json").stdout)
    assert (result["compared"], len(result["differences"])) == ("accepted", 1)
    assert can_log_in(server, "probe", "own")
    assert server.sql("SELECT component_urn FROM mysql.component") == [(VALIDATION,)]
    with session_on(server) as session:
        assert marked_tables(session, Mark.DIFFERS) == [("shop", "orders")]


@pytest.mark.long
@pytest.mark.parametrize("shop", ["mysql-8.4"], indirect=True)
def test_server_whose_options_need_its_own_component_is_not_cloned(shop: Shop, pool: Pool) -> None:
    server = pool.server(shop.release, {"server-id": 74})
    server.sql(f"INSTALL COMPONENT '{VALIDATION}'")
    server.stop()
    server.options |= {"validate-password.policy": "STRONG"}
    server.start()
    refused = shop.try_add(server, "--from", address(shop.source), "--method", "clone")
    assert reason_of(refused) is Reason.SETTINGS
    assert "validate_password.policy" in str(refused.exception)
