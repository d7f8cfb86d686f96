"""A table filter as an administrator sees it on a real node: in its log, SHOW GRANTS, the CLI and the metrics."""

import json
import urllib.request
from contextlib import closing

import yaml
from prometheus_client.parser import text_string_to_metric_families
from support.clients import passthrough
from support.clients.raw import gtid_command
from support.commands import kingbus
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.waiting import wait_until

FILTER = "shop.* except shop.card_*"
HIDDEN_BYTES = 50_000


def metrics(node):
    """Return the samples about filters, by name."""
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics", timeout=30) as response:
        families = text_string_to_metric_families(response.read().decode())
    return {
        one.name: one for family in families for one in family.samples if "saved" in one.name or "filter" in one.name
    }


def test_filter_and_saved_bytes_are_reported(pool):
    chain = Chain.start(pool, Flavor.MYSQL, settings={"serve": {"workers": 2}})
    node = chain.node
    passthrough.create_account(chain.source)
    user = {
        "user": passthrough.USER,
        "password": passthrough.PASSWORD,
        "query_as": {"user": passthrough.SOURCE_USER, "password": passthrough.SOURCE_PASSWORD},
        "tables": {"include": ["shop.*"], "exclude": ["shop.card_*"]},
    }
    (node.directory / "users.new").write_text(yaml.safe_dump([user]))
    (node.directory / "users.new").replace(node.directory / "users.yaml")
    wait_until(lambda: node.log.read_text().count("read 1 users") >= 2, 60, "the users file to be reloaded")
    chain.source.sql(
        "CREATE DATABASE hr",
        "CREATE TABLE hr.pay (note TEXT)",
        f"INSERT INTO hr.pay VALUES (REPEAT('x', {HIDDEN_BYTES}))",
    )
    chain.wait_node()

    def listed(*options):
        return json.loads(kingbus(node, "replicas", "list", "-o", "json", *options).stdout)

    with closing(passthrough.connect(node)) as client:
        assert passthrough.rows(client, "SHOW GRANTS")[0][0].endswith(f" /* binlog tables: {FILTER} */")
        passthrough.rows(client, "SET @source_binlog_checksum = 'CRC32'")
        command = bytearray(
            gtid_command(GtidSet.parse(text(chain.source.value("SELECT @@gtid_purged"))).encode(), flags=0)
        )
        command[3:7] = (7).to_bytes(4, "little")  # with server id 0 the dump would not block at the end
        client._execute_command(command[0], bytes(command[1:]))
        wait_until(
            lambda: [one for one in listed() if one["saved_bytes"] > HIDDEN_BYTES], 60, "saved bytes", found=listed
        )
        during = metrics(node)
        assert during["kingbus_replica_filter_info"].labels == {"replica": "server-7", "tables": FILTER}
        assert during["kingbus_replica_saved_bytes_total"].value > HIDDEN_BYTES
    wait_until(lambda: not listed(), 60, "the dump to end")
    (left,) = listed("--all")
    after = {name: one.value for name, one in metrics(node).items()}
    assert (left["tables"], after) == (FILTER, {"kingbus_replicas_saved_bytes_total": left["saved_bytes"]})
    assert left["saved_bytes"] >= during["kingbus_replicas_saved_bytes_total"].value
