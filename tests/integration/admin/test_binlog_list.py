"""`GET /v1/binlogs` describes the files of former sources by what they hold."""

import re
from contextlib import closing
from itertools import pairwise

import pytest
from support.servers.switching import reset_binlogs, start_candidate, switch_to
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect, text


def gtids_in(chain: Chain, file: str) -> str:
    """Return the GTIDs of a served file's events, in the listing's notation."""
    connection = connect(chain.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    with closing(connection), connection.cursor() as cursor:
        cursor.execute(f"SHOW BINLOG EVENTS IN '{file}'")
        infos = [text(event[5]) for event in cursor.fetchall() if text(event[2]) == "Gtid"]
    if chain.source.flavor is Flavor.MYSQL:
        return str(GtidSet.parse(",".join(info.split("'")[1] for info in infos)))
    gtids = [re.findall(r"\d+-\d+-\d+", info)[0] for info in infos]
    return "".join(gtids) if len(gtids) < 2 else f"{gtids[0]}..{gtids[-1].rpartition('-')[2]}"


@pytest.mark.long(but="mysql")
def test_files_of_former_sources_are_listed_with_their_own_gtids(pool: Pool, flavor: Flavor) -> None:
    """Small segments make the listing use the files' headers wherever it may."""
    chain = Chain.start(pool, flavor, settings={"storage": {"segment_bytes": "64KiB"}})
    candidate = start_candidate(chain)

    def write_files() -> None:
        for _ in range(3):
            chain.workload.blobs((30_000,))
            chain.workload.flush_logs()
        chain.workload.small(2)
        chain.wait_node()

    write_files()
    chain = switch_to(chain, candidate)
    write_files()
    reset_binlogs(chain.source)
    chain.node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{chain.source.port}"]})
    chain.workload.flush_logs()
    write_files()

    _, files = chain.node.request("GET", "/v1/binlogs")
    assert [file["gtids"] for file in files] == [gtids_in(chain, file["name"]) for file in files]
    assert [file["closed"] for file in files] == [True] * (len(files) - 1) + [False]
    times = [file[end] for file in files for end in ("first_time", "last_time")]
    assert all(earlier <= later for earlier, later in pairwise(times)), files
