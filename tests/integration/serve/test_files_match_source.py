"""What mysqlbinlog and mariadb-binlog fetch from a node equals what they fetch from its source, for every file."""

import subprocess
from collections.abc import Iterator

import pytest
from support.clients.raw import environment, remote
from support.testbeds.chain import Chain
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until


@pytest.mark.long(but="mysql")
def test_files_match_source_after_varied_history(chain: Chain) -> None:
    """Covers every kind of data, multi-packet events, and files ended by rotation, shutdown and a crash."""
    workload, source = chain.workload, chain.source
    workload.everything()
    source.stop()
    source.start()
    workload.everything()
    workload.blobs((17 * 2**20,))
    source.kill()
    source.start()
    workload.flush_logs()
    workload.flush_logs()
    workload.everything()
    chain.wait_node()
    assert len(source.binary_logs()) >= 8
    assert_files_equal(chain)


@pytest.mark.parametrize("checksum", ["CRC32", "NONE"])
@pytest.mark.long(but="mariadb-CRC32")
def test_files_match_source_when_checksum_setting_changes(checksum: str, pool: Pool, flavor: Flavor) -> None:
    chain = Chain.start(pool, flavor, options={"binlog-checksum": checksum})
    for algorithm in ("NONE", "CRC32", "NONE", "CRC32"):
        chain.workload.everything()
        chain.source.sql(f"SET GLOBAL binlog_checksum = {algorithm}")
    chain.workload.everything()
    chain.wait_node()
    assert_files_equal(chain)
    chain.converge(chain.replica())


@pytest.mark.long
def test_many_small_files_match_source_with_small_segments(pool: Pool, flavor: Flavor) -> None:
    chain = Chain.start(
        pool, flavor, options={"max-binlog-size": 4096}, settings={"storage": {"segment_bytes": "64KiB"}}
    )
    for seed in range(3):
        chain.workload.random_transactions(seed, count=100)
    chain.wait_node()
    assert len(chain.source.binary_logs()) > 100
    assert_files_equal(chain)
    chain.converge(chain.replica())


@pytest.fixture
def following(chain: Chain) -> Iterator[subprocess.Popen[bytes]]:
    """Run mysqlbinlog or mariadb-binlog with --stop-never against the node, writing SQL to a file."""
    command = [*remote(chain.source.binaries, chain.node.port), "--stop-never", "--verbose", "binlog.000001"]
    path = chain.node.directory / "following.sql"
    with path.open("wb") as output, subprocess.Popen(command, stdout=output, env=environment()) as process:
        yield process
        process.kill()


def test_binlog_tool_with_stop_never_receives_new_events(chain: Chain, following: subprocess.Popen[bytes]) -> None:
    chain.workload.everything()
    chain.source.sql("INSERT INTO w.rows_ VALUES (-1, 0, 'the last of all', NULL)")
    path = chain.node.directory / "following.sql"

    def came() -> bool:
        chain.workload.small()  # the tool buffers its output, so later events flush earlier ones
        return "the last of all" in path.read_text(errors="replace")

    wait_until(came, 60, "the last row")
    assert following.poll() is None
