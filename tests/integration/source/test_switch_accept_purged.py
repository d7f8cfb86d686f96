"""With --accept-purged, a new source may have purged what the log never had. No reader silently crosses that gap."""

import re

import pytest
from support.clients.raw import Dump, dump, file_command
from support.nodes.status import source_status
from support.servers.switching import promote, purge, replica_keyword, start_candidate, wait_replica_refused
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.servers.replication import FilePosition, executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.source import names

EOF = b"\xfe"


@pytest.mark.long(but="mysql")
def test_position_based_readers_cannot_cross_accepted_gap(chain: Chain) -> None:
    """Replicas, mysqlbinlog and other clusters that read by file and position could not detect the gap themselves."""
    second = start_candidate(chain)
    live, stopped = chain.replica(FilePosition()), chain.replica(FilePosition(), chain.releases[-1])
    endpoint = f"127.0.0.1:{chain.node.port}"
    downstream = chain.pool.node(chain.source, {"source": {"endpoints": [endpoint], "server_id": 4321}})
    chain.workload.small(3)
    chain.converge(live, stopped)
    held = chain.node.executed_gtids()
    wait_until(
        lambda: downstream.executed_gtids() == held,
        60,
        f"{downstream!r} to have it all",
        found=downstream.executed_gtids,
    )
    stopped.sql(f"STOP {replica_keyword(stopped)}")
    chain.node.command("POST", "/v1/source/stop")
    chain.workload.small(3)
    wait_caught_up(chain.source, second)
    missing = lost(chain, held)
    # Make the new source's first file have the same name as the old source's next file.
    announced = next(names.next_file_names(chain.source.binary_logs()[-1], 1))
    while second.binary_logs()[-1] < announced:
        second.sql("FLUSH BINARY LOGS")
    purge(second, to=announced)
    promote(second)
    request = {"endpoints": [f"127.0.0.1:{second.port}"], "accept_purged": True}
    chain.node.command("POST", "/v1/source/switch", request)
    Chain(chain.pool, chain.workload.at(second), chain.node).workload.small(3)

    refusal = wait_replica_refused(live, missing)
    stopped.sql(f"START {replica_keyword(stopped)}")
    assert wait_replica_refused(stopped, missing) == refusal
    wait_until(
        lambda: missing in str(source_status(downstream)["error"]),
        60,
        "the other cluster to say so",
        found=downstream.log_tail,
    )
    assert downstream.executed_gtids() == held

    before = dumped(chain, "")
    assert before.end is not None
    assert missing.encode() in before.end.payload
    assert before.events, "what comes before the gap is served"
    behind = re.search(r"resume at (\S+), position 4", refusal)
    assert behind is not None
    assert behind[1] != announced, "who was told of the old source's next file would go on there"
    after = dumped(chain, behind[1])
    assert after.end is not None
    assert after.end.payload[:1] == EOF

    if chain.source.flavor is Flavor.MARIADB:
        downstream.command("POST", "/v1/source/stop")
        wait_until(lambda: purged(chain, behind[1]), 60, "the files before the gap to go")
    downstream.command("POST", "/v1/source/switch", request | {"endpoints": [endpoint]})
    wait_until(
        lambda: downstream.executed_gtids() == executed_gtids(second),
        60,
        "the other cluster to go on",
        found=downstream.executed_gtids,
    )


def purged(chain: Chain, to: str) -> bool:
    """Purge to a file, and return whether it is now the oldest. Readers of older files can prevent that."""
    chain.node.command("POST", "/v1/binlogs/purge", {"to": to})
    return to.encode() in dumped(chain, "").events[0].payload  # the ROTATE event that names the first file


def lost(chain: Chain, held: str) -> str:
    """Return the source's transactions beyond `held`, formatted as in a refusal."""
    now = executed_gtids(chain.source)
    if chain.source.flavor is Flavor.MARIADB:
        return f"up to {now}"
    return text(chain.source.value(f"SELECT GTID_SUBTRACT('{now}', '{held}')"))


def dumped(chain: Chain, file: str) -> Dump:
    return dump(chain.node.port, file_command(file), ["SET @master_binlog_checksum = 'CRC32'"])
