"""Each job asks for the privileges that it needs, and a refusal ends with a GRANT that is enough."""

import re
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.errors import refused
from support.jobs.adding_replicas import STOCK_MYSQL, Shop, address, reason_of
from support.testbeds.fixtures import Pool

from kingbus_node.cli import main
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.demo.servers.instance import Server
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.util.addresses import Address

MYSQL, MARIADB = "mysql-8.4", "mariadb-10.11"
OTHERS = [pytest.param(name, marks=pytest.mark.long) for name in ("mysql-8.0", "mysql-9.7", "mariadb-11.8")]


@pytest.fixture(scope="module")
def shop(request: pytest.FixtureRequest, module_pool: Pool) -> Shop:
    return Shop(module_pool, request.param)


def new_account(server: Server, user: str, directory: Path) -> str:
    """Create an account without privileges, and return its option file."""
    server.sql("SET sql_log_bin = 0", f"CREATE USER {user}")
    path = directory / f"{user}.cnf"
    path.write_text(f"[client]\nuser = {user}\n")
    return str(path)


def paste(server: Server, refusal: object) -> str:
    """Run the statements at the end of a refusal, and return its GRANT."""
    statements = re.split("run (?:there|on the source): ", str(refusal).strip())[1].removesuffix(";").split("; ")
    server.sql("SET sql_log_bin = 0", *statements)  # these tests create their accounts on one server only
    return statements[-1]


def refusal_of(result: Result) -> BaseException | None:
    assert reason_of(result) is Reason.PRIVILEGES
    return result.exception


@pytest.mark.long(but="mysql-8.4")
@pytest.mark.parametrize("shop", [MYSQL, MARIADB, *OTHERS], indirect=True)
def test_one_grant_on_each_server_is_enough_and_the_donor_needs_no_super(shop: Shop, pool: Pool) -> None:
    server = pool.server(shop.release, STOCK_MYSQL if shop.is_mysql else {"server-id": 70})
    options = (
        *("--from", address(shop.source)),
        *("--defaults-file", new_account(server, "filler", pool.directory)),
        *("--source-defaults-file", new_account(shop.source, "reader", pool.directory)),
    )
    paste(server, refusal_of(shop.try_add(server, *options)))
    grant = paste(shop.source, refusal_of(shop.try_add(server, *options)))
    assert not {"SUPER", "SYSTEM_VARIABLES_ADMIN", "INSERT", "DROP"} & set(grant.replace(",", "").split())

    output = shop.add(server, *options).output
    assert ("A clone is not possible: reader lacks" in output) == shop.is_mysql
    shop.assert_replica(server)


@pytest.mark.parametrize("release", [MYSQL, MARIADB, *OTHERS])
@pytest.mark.long(but="mysql-8.4")
def test_one_grant_is_enough_to_prepare_a_server(release: str, pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(pool.directory)
    server = pool.server(release)
    command = ["source", "prepare", address(server), "--defaults-file", new_account(server, "dba", pool.directory)]
    paste(server, refusal_of(CliRunner().invoke(main, command, standalone_mode=False)))
    result = CliRunner().invoke(main, command)
    assert result.exit_code == 0, result.output
    assert server.sql("SELECT 1 FROM mysql.user WHERE User = 'kingbus'")


@pytest.mark.parametrize("shop", [MYSQL], indirect=True)
def test_every_job_sees_a_partial_revoke_and_its_grant_lifts_it(shop: Shop) -> None:
    server, login = shop.source, Login("partial")
    at = Address("127.0.0.1", server.port)
    server.sql("SET GLOBAL partial_revokes = ON", "SET sql_log_bin = 0", "CREATE USER partial")
    revoke = ("SET sql_log_bin = 0", "GRANT ALL ON *.* TO partial", "REVOKE SELECT ON shop.* FROM partial")
    for job in Job:
        server.sql(*revoke)
        with refused(Reason.PRIVILEGES, naming=("partial lacks SELECT on ", "revoke on shop.*")) as refusal:
            DbaSession(login, at, job=job)
        paste(server, refusal.value)
        with closing(DbaSession(login, at, job=job)) as session:
            assert session.value("SELECT COUNT(*) > 0 FROM shop.orders") == "1"
    server.sql(*revoke)
    with refused(Reason.PRIVILEGES, naming="partial lacks SELECT"):
        Dump(login, at)
    server.sql("SET sql_log_bin = 0", "DROP USER partial", "SET GLOBAL partial_revokes = OFF")


@pytest.mark.parametrize("shop", [MARIADB], indirect=True)  # MySQL 8.4 refuses that option while it has GTIDs
def test_replica_that_ignores_a_server_id_is_neither_a_donor_nor_backed_up(shop: Shop, pool: Pool) -> None:
    donor, server = (pool.server(shop.release, {"server-id": number}) for number in (71, 72))
    shop.add(donor, *shop.dumping())
    donor.sql("STOP SLAVE", "CHANGE MASTER TO IGNORE_SERVER_IDS = (99)", "START SLAVE")
    refusal = "has replication filters (Replicate_Ignore_Server_Ids)"
    assert refusal in str(shop.try_add(server, *shop.dumping(donor)).exception)
    shop.archive()
    backup = ["backup", "create", "--from", address(donor), "--config", str(shop.config)]
    assert refusal in CliRunner().invoke(main, [*backup, "--defaults-file", str(shop.login)]).output

    donor.sql("STOP SLAVE", "CHANGE MASTER TO IGNORE_SERVER_IDS = ()", "START SLAVE")
    shop.add(server, *shop.dumping(donor))
    shop.assert_replica(server)
