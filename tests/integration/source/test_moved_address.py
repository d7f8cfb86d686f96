"""The source's address moves to another server, or its server is demoted, while the dump stays connected."""

from __future__ import annotations

import pytest
from support.servers.chain import SOURCE
from support.servers.switching import follow, promote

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
