"""The source's address moves to another server, or its server is demoted, while the dump stays connected."""

import re

import pytest
from support.commands import KINGBUS, run
from support.servers.switching import follow, promote
from support.testbeds.chain import SOURCE

from kingbus_node.config.loader import load
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until


def start(pool, flavor, options=None):
    """Start a source, its replica, and a node that reaches the source through a proxy."""
    old, new = (pool.server(SOURCE[flavor], options) for _ in range(2))
    old.sql("CREATE DATABASE before_the_move")
    follow(new, old)
    wait_caught_up(old, new)
    service = pool.proxy(old.port)
    keys = pool.directory / "keys.pem"
    keys.write_text("".join(server.public_key.read_text() for server in (old, new) if server.public_key))
    source = {"endpoints": [f"127.0.0.1:{service.port}"], "public_key_file": str(keys) if old.public_key else None}
    node = pool.node(old, {"source": source | {"retry": {"max": "1s"}}})
    wait_for_all(node, old)
    return old, new, service, node


def wait_for_all(node, server):
    wanted = set(executed_gtids(server).split(","))
    wait_until(lambda: set(node.executed_gtids().split(",")) == wanted, 90, str(wanted), found=node.executed_gtids)


def wait_for_health(node, text):
    wait_until(lambda: text in node.status()["verdict"]["text"], 90, text, found=lambda: node.status()["verdict"])


@pytest.mark.long(but="mariadb")
def test_address_is_followed_to_the_new_primary(pool, flavor):
    old, new, service, node = start(pool, flavor)
    promote(new)
    new.sql("CREATE DATABASE after_the_move")
    service.target_port = new.port
    wait_for_all(node, new)
    wait_for_health(node, "all is well")
    assert node.status()["source"]["lag_seconds"] in (0, None)
    assert old.sql("SHOW DATABASES LIKE 'after_the_move'") == []


@pytest.mark.long(but="mysql")
def test_source_that_becomes_a_replica_without_logging_is_refused_while_connected(pool, flavor):
    old, new, service, node = start(pool, flavor, {"log-slave-updates": "OFF"})
    promote(new)
    follow(old, new)
    new.sql("CREATE DATABASE after_the_move")
    wait_for_health(node, "is a replica that does not log what it replicates")
    assert node.status()["source"]["state"] == "refused"
    service.target_port = new.port
    wait_for_all(node, new)


@pytest.mark.long
def test_status_doubts_an_idle_dump_whose_address_leads_to_a_server_that_refuses_the_login(pool, flavor):
    _, new, service, node = start(pool, flavor)
    promote(new)
    new.sql("ALTER USER repl ACCOUNT LOCK")
    service.target_port = new.port
    wait_for_health(node, "may have stopped: no transactions arrive, and a new connection to its address fails")
    assert node.status()["source"]["lag_seconds"] is None


def test_status_says_how_to_reach_a_new_primary_without_the_account_and_with_another_key(pool):
    old, new = (pool.server("mysql-8.4") for _ in range(2))
    new.stop()
    for name in ("public_key.pem", "private_key.pem"):  # test servers share one pair
        (new.data / name).unlink()
    new.start()
    service, files = pool.proxy(old.port), pool.directory / "files"
    (pool.directory / "root.cnf").write_text("[client]\nuser = root\n")
    login = ("--defaults-file", str(pool.directory / "root.cnf"))
    run(*KINGBUS, "source", "prepare", f"127.0.0.1:{service.port}", "--to", str(files), *login)
    follow(new, old)
    wait_caught_up(old, new)
    promote(new)
    new.sql("SET sql_log_bin = 0", "DROP USER IF EXISTS kingbus")
    prepared = load(files / "kingbus.yaml").source
    source = {"endpoints": [f"127.0.0.1:{service.port}"], "user": prepared.user, "retry": {"max": "300ms"}}
    source |= {"password_file": str(prepared.password_file), "public_key_file": str(prepared.public_key_file)}
    node = pool.node(old, {"source": source})
    wait_for_all(node, old)
    old.kill()
    service.target_port = new.port

    def remedy(problem):
        """Wait for the problem, and return the arguments of the command that status suggests."""
        wait_for_health(node, problem)
        found = re.search(r"`kingbus (source prepare .*?) DIR`", node.status()["verdict"]["text"])
        return (*found[1].split(), str(files), *login)

    # For an unknown user, MySQL picks a plugin at random. So the login fails at the key, or before it.
    run(*KINGBUS, *remedy("may lack the account"))
    new.sql("CREATE DATABASE after_the_move")
    wait_for_all(node, new)
    new.sql("SET sql_log_bin = 0", "DROP USER kingbus")
    service.cut_now()
    run(*KINGBUS, *remedy("that one may lack the account"))
    new.sql("CREATE DATABASE after_the_new_account")
    wait_for_all(node, new)
