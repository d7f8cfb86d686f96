"""`kingbus users` on running clusters, as the manual prints it and as administrators repeat and mistype it."""

import json
import shlex
from contextlib import closing
from unittest.mock import ANY

import pymysql
import pytest
import yaml
from support.manual.installed import contents, install, machine, starts, trial
from support.manual.shell import Shell

from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.timeout(600)

DEBEZIUM, FILTER = "docs/tasks/connect-debezium.md", "docs/tasks/filter-tables.md"
RUN, CHECK = "## Run it", "## Check the result"
PROTECTED = {"state": "protected", "reasons": [], "failover_seconds": ANY}
SHOP = (
    "CREATE DATABASE shop",
    "CREATE TABLE shop.orders (id INT PRIMARY KEY)",
    "CREATE TABLE shop.card_numbers (id INT PRIMARY KEY)",
)
BY_HAND = """\
# Ask the DBAs first.
---
  - user: repl  # all replicas
    password_file: repl.password
    privileges: [REPLICATION SLAVE, REPLICATION CLIENT]
  # the auditors
  - {user: audit, auth_string: '*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19'}
  - {user: old, password: "0123"}
""".replace("\n", "\r\n").encode()
KILLED_ONCE_AT_EACH_STEP = """
import os, pathlib, sys
from kingbus_node.cli import app, progress
passed = pathlib.Path(sys.argv.pop(1))
def reach(point):
    if f"{point}\\n" not in passed.read_text():
        passed.write_text(f"{passed.read_text()}{point}\\n")
        os.kill(os.getpid(), 9)
def audit(event, arguments):
    path = str(arguments[event == "os.rename"]) if event in ("os.rename", "os.remove") else ""
    if "cluster/" in path and "/outgoing/" not in path and not path.endswith(".tmp") and os.path.isfile(arguments[0]):
        reach(f"{event} {path}")
progress.Progress.step = lambda _, text: reach(text)
sys.addaudithook(audit)
app.main()
"""


@pytest.fixture
def shells():
    opened = []
    yield opened
    for shell in opened:
        shell.end()


def open_shell(shells, directory, source):
    source.sql(*SHOP)
    directory.mkdir()
    shells.append(Shell(directory, source))
    return shells[-1]


def log_in(shell, user, file=None):
    password = (shell.directory / "cluster" / (file or f"{user}.password")).read_text()
    return connect(3306, user=user, password=password, host=f"{shell.network}1")


def may_read(shell, user, table, file=None):
    with closing(log_in(shell, user, file)) as connection:
        try:
            connection.cursor().execute(f"SELECT * FROM {table}")
        except pymysql.OperationalError as error:
            if error.args[0] != pymysql.constants.ER.TABLEACCESS_DENIED_ERROR:
                raise
            return False
        return True


def accounts(server):
    return {user for (user,) in server.sql("SELECT User FROM mysql.user")}


def stored(shell):
    return {path: path.read_bytes() for path in (shell.directory / "cluster").glob("*") if path.is_file()}


def refused(reader, command):
    """Run a command that must fail and change nothing, and return its message."""
    before = stored(reader.shell), accounts(reader.shell.source)
    message = reader.type(f"if {command}; then exit 1; fi")
    assert (stored(reader.shell), accounts(reader.shell.source)) == before
    return message


def is_closed(connection):
    try:
        connection.ping(reconnect=False)
    except pymysql.MySQLError:
        return True
    return False


def test_user_pages(pool, tmp_path, shells):
    source = pool.server("mariadb-10.11")
    shell = open_shell(shells, tmp_path / "shell", source)
    reader, cluster = install(shell), shell.directory / "cluster"

    printed = reader.follow(DEBEZIUM, "## 1. Create the accounts") + reader.follow(FILTER, RUN)
    reader.follow(FILTER, CHECK)
    reader.words["--host=kingbus.example"] = f"--host={shell.network}1 --port=3306"
    reader.words["password-at-node"] = (cluster / "cdc.password").read_text()
    reader.follow(DEBEZIUM, CHECK)
    assert [may_read(shell, "orders-cdc", f"shop.{name}") for name in ("orders", "card_numbers")] == [True, False]
    printed += reader.type("kingbus users list -o json")
    logged = b"".join(file.read_bytes() for file in source.directory.rglob("binlog.0*")).decode("latin1")
    secrets = [file.read_text() for file in cluster.glob("*cdc*.password")]
    assert len(secrets) == 4
    assert not [secret for secret in secrets if secret in printed + logged]

    source.sql("GRANT SELECT ON shop.card_numbers TO PUBLIC")
    assert "shop.card_numbers" in refused(reader, "kingbus users add few --include orders --query-as few")

    with closing(log_in(shell, "cdc")) as session:
        removed = json.loads(reader.type("kingbus users remove cdc -o json 2>steps"))
        assert removed == {"user": "cdc", "dropped_account": "cdc"}
        wait_until(lambda: is_closed(session), 60, "the node to end the removed user's session")
    assert {"cdc", "orders_cdc"} & accounts(source) == {"orders_cdc"}
    for home in (cluster, machine(shell, 1) / "etc/kingbus"):
        assert sorted(file.name for file in home.glob("*cdc*")) == ["orders-cdc.password", "orders_cdc.query.password"]
    assert starts(shell) == [1]


def test_users_in_a_cluster_with_failover(pool, tmp_path, shells):
    source, candidate = pool.server("mysql-8.4"), pool.server("mysql-8.4")
    shell = open_shell(shells, tmp_path / "shell", source)
    reader, cluster = trial(shell, prepare="--candidate db2:3306", db2=candidate), shell.directory / "cluster"
    account = "--user repl --password-file cluster/repl.password"
    reader.type(f"kingbus replicas add db2:3306 --from db1:3306 --method dump {account}")
    shell.wait("protection", protected=PROTECTED)  # the node then lists the candidate as a reader
    (cluster / "users.yaml").write_bytes(BY_HAND)
    source.sql("CREATE USER theirs IDENTIFIED BY 'their-password'", "GRANT SELECT ON shop.* TO theirs")
    (shell.directory / "theirs").write_text("their-password\r\n")
    add = "kingbus users add source --include 'shop.*' --exclude 'shop.card_*' --query-as cdc"  # the source has TLS

    for misspelt in ("shpo.card_*", "Shop.card_*", "shop.crad_*"):
        assert "matches no table" in refused(reader, f"kingbus users add other --exclude '{misspelt}'")
    reader.type("kingbus users add other --exclude 'shop.later_*' --force --dry-run")
    assert "already exists" in refused(reader, "kingbus users add other --query-as theirs")
    theirs = "kingbus users add other --query-as theirs --query-as-password-file theirs --include"
    assert "can read shop.*" in refused(reader, f"{theirs} shop.orders")
    assert "in use" in refused(reader, "kingbus users remove repl")
    assert "candidates" in refused(reader, "kingbus users add repl --include 'shop.*' --replace")
    before = stored(shell), executed_gtids(source)
    assert "IDENTIFIED BY '<password>'" in reader.type(f"{add} --dry-run")
    assert (stored(shell), executed_gtids(source)) == before

    assert "cluster/source.2.password" in reader.type(add)  # source.password is the nodes' own
    (cluster / "users.yaml").write_bytes(BY_HAND)  # as if it had been killed after the account was made
    wait_caught_up(source, candidate)
    logged = executed_gtids(source)
    reader.type(f"{add} --password-file cluster/source.2.password\n{theirs} 'shop.*'")
    assert executed_gtids(source) == logged
    assert "--replace" in refused(reader, "kingbus users add source --uncompress-events")
    reader.type("kingbus users add source --uncompress-events --replace")
    assert "shop.card_*" in reader.type("kingbus users list")
    with pytest.raises(pymysql.OperationalError):
        log_in(shell, "source", "source.2.password")  # without TLS

    shell.wait("protection", protected=PROTECTED)
    reader.type("kingbus source promote db2:3306")
    shell.wait("protection after the switchover", protected=PROTECTED)
    options = "--include shop.card_numbers --query-as cdc --keep-table-ids --no-require-tls"
    assert "--widen" in refused(reader, "kingbus users add source --include '*.*' --replace")
    added = reader.type(f"kingbus users add source {options} --widen --replace -o json 2>steps")
    assert json.loads(added)["password_file"].endswith("cluster/source.2.password")
    readable = [may_read(shell, "source", f"shop.{name}", "source.2.password") for name in ("orders", "card_numbers")]
    assert readable == [False, True]
    listed = {user["user"]: user for user in json.loads(reader.type("kingbus users list -o json"))}
    assert (listed["source"]["tables"]["include"], listed["source"]["query_as"]) == (["shop.card_numbers"], "cdc")
    assert [name for name, user in listed.items() if user["keep_table_ids"]] == ["source"]

    reader.type("kingbus users remove source\nkingbus users remove other")
    wait_caught_up(candidate, source)
    assert executed_gtids(source) == executed_gtids(candidate)
    assert {"cdc", "theirs"} & accounts(source) == {"theirs"}
    assert (cluster / "users.yaml").read_bytes() == BY_HAND
    assert "has no user" in refused(reader, "kingbus users remove source")


@pytest.mark.long
def test_add_and_remove_finish_after_a_kill_at_each_step(pool, tmp_path, shells):
    source = pool.server("mariadb-10.11")
    shell = open_shell(shells, tmp_path / "shell", source)
    reader = install(shell)
    before = stored(shell), accounts(source)

    def finish(verb, arguments):
        """Repeat the command until it succeeds, and return the points at which it was killed."""
        command = f"python -c {shlex.quote(KILLED_ONCE_AT_EACH_STEP)} {verb} users {verb} {arguments}"
        reader.type(f"touch {verb}; until {command}; do [ $? = 137 ]; done")
        return (shell.directory / verb).read_text()

    assert "Set up the account" in finish("add", "orders --include 'shop.*' --exclude 'shop.card_*' --query-as cdc")
    assert {path.name for path in stored(shell).keys() - before[0].keys()} == {"orders.password", "cdc.query.password"}
    assert [may_read(shell, "orders", f"shop.{name}") for name in ("orders", "card_numbers")] == [True, False]

    assert "orders.password" in finish("remove", "orders")
    assert (stored(shell), accounts(source)) == before
    assert {"orders.password", "cdc.query.password"}.isdisjoint(contents(machine(shell, 1) / "etc/kingbus"))


@pytest.mark.long
def test_users_directory_and_shared_account(pool, tmp_path, shells):
    source = pool.server("mariadb-10.11")
    shell = open_shell(shells, tmp_path / "shell", source)
    users, settings = shell.directory / "cluster/users", shell.directory / "cluster/kingbus.yaml"
    shell.run("kingbus source prepare 127.0.0.1:3306")
    document = yaml.safe_load(settings.read_text())
    document["serve"] |= {"users_file": "users", "listen": f"{shell.network}1:3306"}
    settings.write_text(yaml.safe_dump(document | {"admin": {"listen": f"{shell.network}1:8080"}}))
    users.mkdir()
    (users / "plain").write_text("a password")
    (users / "pw").write_text("another one")
    (users / "users.yaml").write_text("- {user: narrow, password_file: pw, tables: {include: [shop.orders]}}\n")
    shell.run("kingbus node --config cluster/kingbus.yaml &")
    shell.wait("the node to be ready", ready=True)

    def names():
        return sorted(user["user"] for user in json.loads(shell.run("kingbus users list -o json")))

    shell.run("for name in one two; do kingbus users add $name --include 'shop.*' --query-as cdc; done")
    assert "filter differs" in shell.run("if kingbus users add all --query-as cdc; then exit 1; fi")
    assert names() == ["narrow", "one", "plain", "two"]  # no password file has become a user
    shell.run("kingbus users remove one\nkingbus users remove plain\nkingbus users remove narrow")
    assert may_read(shell, "two", "shop.orders", "users/.two.password")
    shell.run("kingbus users remove two")
    assert "cdc" not in accounts(source)
    assert ([file.name for file in users.iterdir()], names()) == (["users.yaml"], [])
