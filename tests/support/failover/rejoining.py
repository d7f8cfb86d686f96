"""Gives servers errant transactions, and runs ``kingbus source rejoin`` in this process, where it can be cut short."""

import json
import os
import threading
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial

import pymysql
import pytest
from click.testing import CliRunner

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.app import main
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.init_connect import FENCE_INIT_CONNECT
from kingbus_node.dbserver.markers import PROVISION_LOCK
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import executed_gtids, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util import logging_setup
from kingbus_node.util.addresses import Address
from support.failover.faults import promote_with_retry
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, FailoverEnv, has_waiting_commit, send_command

ER_OPTION_PREVENTS_STATEMENT = 1290
TABLE = "shop.orders"
CHANGE = f"UPDATE {TABLE} SET count = count + 100, note = 'unseen' WHERE id = 2"
RELEASES = [
    MYSQL,
    MARIADB,
    *(pytest.param(name, marks=pytest.mark.long) for name in (MYSQL_8_0, "mysql-9.7", "mariadb-11.8")),
]
_OBJECTS = (
    "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA",
    "SELECT user, host FROM mysql.user",
    "SELECT ROUTINE_SCHEMA, ROUTINE_NAME FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA <> 'sys'",
    "SELECT EVENT_SCHEMA, EVENT_NAME FROM information_schema.EVENTS",
)


class Killed(BaseException):
    """Ends the command, whose connection is already gone."""


@dataclass
class Outcome:
    code: int
    fields: dict[str, object]
    """Its JSON output."""
    text: str
    """Its standard error, or its SQL in a dry run."""


def start_stage(pool, release, directory, **options):
    """Start a source with `TABLE`, a candidate and one node."""
    stage = FailoverEnv.start(pool, release, directory, nodes=1, options={"sync-binlog": 1, **options})
    stage.servers[0].sql(
        "CREATE DATABASE shop",
        f"CREATE TABLE {TABLE} (id INT AUTO_INCREMENT PRIMARY KEY, count INT NOT NULL, note LONGBLOB)",
        f"INSERT INTO {TABLE} VALUES (1, 0, 'first'), (2, 0, 'second'), (3, 0, 'third')",
    )
    wait_until(lambda: not _rejoin_obstacle(stage, stage.servers[1]), 60, "the leader to store the candidate's account")
    return stage


def _rejoin_obstacle(stage, server):
    """Return why the leader could not point the server at the cluster after a rebuild."""
    with closing(Login("root").connect(Address("127.0.0.1", server.port))) as connection:
        identity = read_identity(connection)
    body = {"server": stage.name(server), "identity": identity.key, "server_id": identity.server_id}
    return send_command(stage.cluster.running[0], "POST", "/v1/source/rejoin/check", body)["obstacle"]


def roles(stage):
    """Return the source and the candidate, which has caught up."""
    stage.wait_protected()
    source = stage.wait_source()
    wait_caught_up(source, stage.other(source))
    return source, stage.other(source)


def rejoin(stage, server, *options, code=0, name=None, answer=None):
    """Run the command and check its exit code. `name` replaces the server's address, and `answer` is typed."""
    arguments = stage.rejoin_arguments(server, *options, *([] if "--dry-run" in options else ["-o", "json"]))
    arguments[2] = name or arguments[2]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(logging_setup, "configure", lambda *_: None)  # it would outlast this test
        patch.chdir(stage.dba.directory)
        patch.setenv("PATH", str(server.binaries.dump.parent), prepend=os.pathsep)
        done = CliRunner().invoke(main, arguments, input=answer, catch_exceptions=False)
    assert done.exit_code == code, done.output
    if "--dry-run" in options:
        return Outcome(code, {}, done.stdout)
    return Outcome(code, json.loads(done.stdout) if done.stdout.startswith("{") else {}, done.stderr)


@contextmanager
def recorded_statements(kill_after=None):
    """Yield the list of the changes that commands make. They lose their connection and end after the first statement
    for which `kill_after(statements)` is true, even within a batch.
    """
    statements, run = [], DbaSession.run

    def run_singly(session, *batch, **options):
        for statement in batch:
            run(session, statement, **options)
            statements.append(statement)
            if kill_after is not None and kill_after(statements):
                session.close()
                raise Killed

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DbaSession, "run", run_singly)
        yield statements


def kill_after(stage, server, text, *options):
    """Run the command until it has run a statement with this text."""
    with recorded_statements(lambda statements: text in statements[-1]), pytest.raises(Killed):
        rejoin(stage, server, *options)


def write_to_replica(server, *statements):
    """Run statements in one session. Turn super_read_only off whenever it refuses one: the leader turns it on again."""
    with closing(server.connect()) as connection, connection.cursor() as cursor:

        def attempt(statement):
            try:
                cursor.execute(statement)
            except pymysql.OperationalError as error:
                if error.args[0] != ER_OPTION_PREVENTS_STATEMENT:
                    raise
                cursor.execute("SET GLOBAL super_read_only = OFF")
                return False
            return True

        for statement in statements:
            wait_until(partial(attempt, statement), 60, f"the server to accept {statement[:80]}")


def write_errant(server, *statements):
    """Write to a read-only server, as an administrator can, and leave it fenced: otherwise the leader would fence a
    former source at some later moment, and kill the test's session.
    """
    if server.flavor is Flavor.MYSQL:
        fence = "SET GLOBAL offline_mode = ON"
        statements = ("SET GLOBAL super_read_only = OFF", *statements, "SET GLOBAL super_read_only = ON")
    else:
        fence = f"SET GLOBAL init_connect = {quote(FENCE_INIT_CONNECT)}"
    write_to_replica(server, f"DO GET_LOCK('{PROVISION_LOCK}', 60)", fence, *statements)  # the lock prevents a rejoin


@contextmanager
def waiting_commit(stage, source, statement):
    """Cut the source off, and yield a list that gets an item if the client of `statement` sees it succeed."""
    stage.cut_off(source)
    succeeded = []

    def commit():
        with suppress(pymysql.MySQLError, OSError), closing(connect(source.port, user=APPLICATION, password="")) as app:
            app.cursor().execute(statement)
            succeeded.append(statement)

    client = threading.Thread(target=commit, daemon=True)
    client.start()
    wait_until(lambda: has_waiting_commit(source), 60, "the commit to wait")
    yield succeeded
    client.join(60)
    assert not client.is_alive()


def crash(stage, source, statement=None):
    """Kill the source, while `statement` waits for its acknowledgement if there is one, and promote the candidate.
    The former source is still down.
    """
    with ExitStack() as stack:
        if statement is not None:
            stack.enter_context(waiting_commit(stage, source, statement))
        source.kill()
    promote_with_retry(stage, stage.other(source))
    stage.heal()


def assert_equal_replica(stage, server):
    """Check that the server follows the source, has the same data and objects, and can be promoted."""
    source = stage.wait_source()
    source.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 1")
    wait_caught_up(source, server)
    assert differences(source, server) == []
    assert [sorted(server.sql(query)) for query in _OBJECTS] == [sorted(source.sql(query)) for query in _OBJECTS]
    stage.wait_protected()


def is_unfenced(server):
    with suppress(pymysql.OperationalError):  # a rejoin kills the sessions that it finds
        return not server.value("SELECT @@offline_mode")
    return False


def state(server):
    """Return what a refused command must leave as it is."""
    queries = (f"SELECT * FROM {TABLE}", "SHOW DATABASES", "SELECT @@read_only, @@server_id")
    return [*map(server.sql, queries), server.binary_logs(), executed_gtids(server), status(server) is None]


def reset_statement(server):
    return Dialect(server.flavor, server.binaries.version).reset_binlogs


def lose_last_write(stage):
    """Return a former source that lacks its last transaction, which the cluster has."""
    old, _ = roles(stage)
    old.sql(CHANGE.replace("unseen", "seen"))
    is_mysql = old.flavor is Flavor.MYSQL
    gtids = old.value(f"SELECT @@GLOBAL.{'gtid_executed' if is_mysql else 'gtid_binlog_state'}")
    old.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 3")
    crash(stage, old)
    old.start()
    write_errant(
        old,
        "SET sql_log_bin = 0",
        f"UPDATE {TABLE} SET count = count - 1 WHERE id = 3",
        reset_statement(old),
        f"SET GLOBAL {'gtid_purged' if is_mysql else 'gtid_binlog_state'} = '{gtids}'",
    )
    return old
