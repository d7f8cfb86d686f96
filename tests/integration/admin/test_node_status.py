"""Status, metrics and SHOW REPLICA STATUS of a node with a real source and a real replica."""

import json
import urllib.request
from collections.abc import Callable
from contextlib import closing

import pymysql
import pytest
from pymysql.cursors import DictCursor
from support.commands import kingbus
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, text
from kingbus_node.demo.waiting import wait_until


def replicas(chain: Chain) -> list[dict[str, object]]:
    found = json.loads(kingbus(chain.node, "replicas", "list", "-o", "json").stdout)
    assert isinstance(found, list)
    return found


def wait_for_replicas(chain: Chain, wanted: Callable[[list[dict[str, object]]], bool]) -> list[dict[str, object]]:
    """Wait until the replica list satisfies `wanted`. It is updated about once a second."""
    return wait_until(
        lambda: now if wanted(now := replicas(chain)) else None, 30, "the replicas", found=lambda: str(replicas(chain))
    )


def metrics(chain: Chain) -> dict[str, float]:
    with urllib.request.urlopen(f"http://127.0.0.1:{chain.node.admin_port}/metrics", timeout=10) as response:
        lines = response.read().decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return {name: float(value) for name, value in samples}


def query(chain: Chain, statement: str) -> list[dict[str, object]]:
    """Run an SQL statement on the node and return its rows."""
    with (
        closing(
            pymysql.connect(
                host="127.0.0.1", port=chain.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD,
                cursorclass=DictCursor, connect_timeout=10, read_timeout=30,
            )
        ) as connection,
        connection.cursor() as cursor,
    ):  # fmt: skip
        cursor.execute(statement)
        return list(cursor.fetchall())


@pytest.mark.long(but="mariadb")
def test_replica_is_listed_and_reaches_zero_lag(chain: Chain) -> None:
    replica = chain.replica()
    chain.workload.everything()
    chain.converge(replica)
    (one,) = wait_for_replicas(chain, lambda now: len(now) == 1 and now[0]["lag_bytes"] == 0)
    assert one["server_id"] == replica.server_id
    assert one["user"] == REPLICATION_USER
    assert one["lag_seconds"] == 0
    if chain.source.flavor is Flavor.MYSQL:
        assert one["uuid"] == text(replica.value("SELECT @@server_uuid"))
    last = chain.source.sql("SHOW BINARY LOGS")[-1]
    assert (one["file"], one["position"]) == (text(last[0]), last[1])


@pytest.mark.long(but="mysql")
def test_status_and_binlog_list_match_source(chain: Chain) -> None:
    chain.workload.everything()
    chain.workload.flush_logs()
    chain.wait_node()

    def caught_up() -> dict[str, object] | None:
        """The source reader reports zero lag only shortly after the last commit."""
        now = chain.node.status()
        return now if isinstance(source := now["source"], dict) and source["lag_seconds"] == 0 else None

    status = wait_until(caught_up, 60, "no lag", found=lambda: str(chain.node.status()["source"]))
    source = status["source"]
    assert isinstance(source, dict)
    assert (source["state"], source["error"]) == ("connected", None)
    assert source["endpoint"] == f"127.0.0.1:{chain.source.port}"
    assert status["commit_index"] == status["last_index"]
    files = json.loads(kingbus(chain.node, "binlogs", "list", "-o", "json").stdout)
    theirs = [(text(row[0]), row[1]) for row in chain.source.sql("SHOW BINARY LOGS")]
    assert [(file["name"], file["size"]) for file in files] == theirs
    assert [file["closed"] for file in files] == [True] * (len(files) - 1) + [False]


@pytest.mark.long(but="mysql")
def test_killed_replica_reconnects_and_converges(chain: Chain) -> None:
    replica = chain.replica()
    chain.converge(replica)
    (before,) = wait_for_replicas(chain, lambda now: len(now) == 1)
    assert kingbus(chain.node, "replicas", "kill", str(before["id"])).stderr == f"Disconnected {before['id']}.\n"
    wait_for_replicas(chain, lambda now: len(now) == 1 and now[0]["connection"] != before["connection"])
    chain.workload.everything()
    chain.converge(replica)


@pytest.mark.long(but="mariadb")
def test_metrics_count_received_and_sent_data(chain: Chain) -> None:
    replica = chain.replica()
    chain.workload.everything()
    chain.converge(replica)
    wait_for_replicas(chain, lambda now: len(now) == 1 and now[0]["lag_bytes"] == 0)

    def all_counted() -> dict[str, float] | None:
        """Every fsync commits something, which is counted slightly later. A leader's first entry is not a proposal, so
        it is counted as a leader change instead.
        """
        now = metrics(chain)
        commits = now["kingbus_raft_commit_seconds_count"] + now["kingbus_raft_leader_changes_total"]
        return now if commits >= now["kingbus_fsync_seconds_count"] else None

    now = wait_until(all_counted, 60, "commits to be counted", found=lambda: str(metrics(chain)))
    size = sum(int(text(row[1])) for row in chain.source.sql("SHOW BINARY LOGS"))
    assert now["kingbus_source_connected"] == 1
    assert now["kingbus_replicas"] == 1
    assert now["kingbus_source_transactions_total"] > 10
    assert 0.9 * size < now["kingbus_source_bytes_total"] < 1.1 * size + 10_000
    assert now["kingbus_store_bytes"] > 0.9 * size
    assert now["kingbus_fsync_seconds_count"] > 0

    def sent():
        """Return the replica's bytes, which its serve process reports about once a second."""
        samples = metrics(chain).items()
        (count,) = (value for name, value in samples if name.startswith("kingbus_replica_sent_bytes_total"))
        return count

    wait_until(lambda: sent() > 0.9 * size, 60, "the sent bytes to be counted", found=lambda: str(sent()))
    chain.workload.everything()
    chain.wait_node()
    assert metrics(chain)["kingbus_source_events_total"] > now["kingbus_source_events_total"]


def test_show_replica_status_reports_the_source_connection(chain: Chain) -> None:
    chain.wait_node()
    statement = "SHOW REPLICA STATUS" if chain.source.flavor is Flavor.MYSQL else "SHOW SLAVE STATUS"
    (row,) = query(chain, statement)
    word, replica = ("Source", "Replica") if chain.source.flavor is Flavor.MYSQL else ("Master", "Slave")
    last = chain.source.sql("SHOW BINARY LOGS")[-1]
    assert row[f"{replica}_IO_Running"] == "Yes"
    assert (row[f"{word}_Host"], row[f"{word}_Port"]) == ("127.0.0.1", chain.source.port)
    assert (row[f"{word}_Log_File"], row[f"Read_{word}_Log_Pos"]) == (text(last[0]), last[1])
    assert row["Last_IO_Error"] == ""
