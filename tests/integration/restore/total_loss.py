"""Starts nodes and servers again after they have lost their disks."""

import os
import tempfile
from collections.abc import Sequence

from support.nodes.processes import NodeProcess

from kingbus_node.demo.servers.managed import accounts
from kingbus_node.demo.waiting import wait_until

SHOP = "CREATE DATABASE shop", "CREATE TABLE shop.t (id SERIAL)"
INSERT, ROWS = "INSERT INTO shop.t VALUES ()", "SELECT id FROM shop.t ORDER BY id"


def name(server):
    return f"127.0.0.1:{server.port}"


def wait_verdict(node, words):
    def verdict():
        return str(node.status().get("verdict"))

    wait_until(lambda: words in verdict(), 120, words, found=verdict)


def start_like_the_example(server):
    """Start an empty, read-only server with the cluster's accounts, as deploy/example does."""
    server.server_id += 10
    server.environment = {"MYSQLD_PARENT_PID": str(os.getpid())}  # for the restart after a clone
    server.start().sql("SET sql_log_bin = 0", *accounts(server.binaries, rewinds=True))
    if server.public_key is not None:
        server.sql("SET PERSIST super_read_only = ON")


def lose_disks(nodes: Sequence[NodeProcess]) -> None:
    """Kill the nodes and restart them with empty data directories."""
    for node in nodes:
        node.kill()
    for node in nodes:
        node.data.rename(tempfile.mkdtemp(dir=node.directory))
        node.standalone = False
        node.launch()
    for node in nodes:
        node.start(ready=False)
