"""Each CDC library reads a real workload through a node, and ends up with the source's rows and GTIDs."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest
from support.manual.compatibility import OTHER_MYSQL, Limit, Works
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool
from support.workloads.cdc_workload import source_name, write_common_kinds
from support.workloads.workload import Workload

from clients.conftest import Chains
from clients.programs import Program, ReaderSettings, go_mysql, mysql_binlog_connector_java, python_mysql_replication
from clients.reading import ReaderFailed, ReaderOutput, assert_equal, reader_settings, run_reader, write_marker
from kingbus_node.binlog.constants import Flavor

RELEASES = ("mysql-8.4", "mariadb-10.11", "mariadb-11.8")
NOTHING = "11111111-2222-3333-4444-555555555555:1"
"""A GTID that no source has: python-mysql-replication takes an empty set for "no GTIDs wanted"."""


READERS: dict[str, Callable[[], Program]] = {
    "python": python_mysql_replication,
    "go-syncer": lambda: go_mysql("syncer"),
    "go-canal": lambda: go_mysql("canal"),
    "java": mysql_binlog_connector_java,
}

every_reader = pytest.mark.parametrize(
    "reader", ["python", *(pytest.param(name, marks=pytest.mark.thorough) for name in READERS if name != "python")]
)
every_release = pytest.mark.parametrize(
    "release", [*RELEASES[:2], *(pytest.param(name, marks=pytest.mark.thorough) for name in RELEASES[2:]), *OTHER_MYSQL]
)


@every_release
@every_reader
@pytest.mark.long(but="python-mariadb-10.11")
def test_library_reads_by_file_and_position_under_load(
    reader: str, release: str, chains: Chains, tmp_path: Path, works: Works
) -> None:
    chain, program = chains(release), READERS[reader]()
    marker = f"file {reader}"
    with run_reader(program, reader_settings(chain.node.port, chain.source, marker), tmp_path) as running:
        write_common_kinds(chain)
        write_marker(chain.workload, marker)
        assert_equal(chain.source, running.finish(), gtids=not _knows_no_gtids(reader, chain))
    works(str(program), "file and position", source_name(chain))


@every_release
@every_reader
@pytest.mark.long(but="python-mysql-8.4")
def test_library_resumes_by_gtid(reader: str, release: str, chains: Chains, tmp_path: Path, works: Works) -> None:
    """Reads up to a marker, then resumes after more writes from the GTIDs that the source had at the marker."""
    chain, program = chains(release), READERS[reader]()
    write_common_kinds(chain)
    first, second = f"first {reader}", f"second {reader}"
    held = write_marker(chain.workload, first)
    mysql = chain.source.flavor is Flavor.MYSQL
    by_gtid: ReaderSettings = {"by_gtid": True, "gtids": NOTHING} if mysql else {}
    with run_reader(program, reader_settings(chain.node.port, chain.source, first, **by_gtid), tmp_path) as running:
        read = running.finish()
    write_common_kinds(chain)
    write_marker(chain.workload, second)
    again = reader_settings(chain.node.port, chain.source, second, by_gtid=True, gtids=held)
    with run_reader(program, again, tmp_path, read) as running:
        assert_equal(chain.source, running.finish())
    works(str(program), "GTID", source_name(chain))


def _knows_no_gtids(reader: str, chain: Chain) -> bool:
    """Return whether the library receives no GTID events.

    mysql-binlog-connector-java announces GTID support to MariaDB only when it requests a dump by GTID. Otherwise it
    gets BEGIN in their place, as from MariaDB itself.
    """
    return reader == "java" and chain.source.flavor is Flavor.MARIADB


@every_reader
@pytest.mark.parametrize("release", RELEASES[:2])
@pytest.mark.long(but="mariadb-10.11-python")
def test_library_reads_over_tls(reader: str, release: str, chains: Chains, tmp_path: Path, works: Works) -> None:
    chain, program = chains(release), READERS[reader]()
    marker = f"tls {reader}"
    write_marker(chain.workload, marker)
    with run_reader(program, reader_settings(chain.node.port, chain.source, marker, tls=True), tmp_path) as running:
        assert_equal(chain.source, running.finish(), gtids=not _knows_no_gtids(reader, chain))
    works(str(program), "TLS", source_name(chain))


@pytest.mark.thorough
@every_reader
@pytest.mark.parametrize(
    ("release", "kind"),
    [
        ("mysql-8.4", "compressed"),
        ("mysql-8.4", "tagged"),
        ("mysql-8.4", "xa"),
        ("mariadb-10.11", "compressed_events"),
        ("mariadb-10.11", "xa"),
    ],
)
def test_library_reads_same_from_node_as_from_source(
    reader: str, release: str, kind: str, pool: Pool, tmp_path: Path, works: Works, limits: Limit
) -> None:
    """If a library cannot read a kind of event at all, it must fail with the same error on both.

    Compressed events are the exception, because the node unpacks them.
    """
    source = pool.server(release, {"binlog-row-metadata": "FULL"})
    chain = Chain(pool, Workload(source).create(), pool.node(source))
    chain.workload.kinds()[kind]()
    chain.workload.flush_logs()
    write_marker(chain.workload, "the end")
    chain.wait_node()
    program = READERS[reader]()
    outcomes: list[str] = []
    read: list[ReaderOutput] = []
    for port in (chain.source.port, chain.node.port):
        with run_reader(program, reader_settings(port, chain.source, "the end"), tmp_path) as running:
            try:
                read.append(running.finish())
                if kind != "xa":
                    assert_equal(chain.source, read[-1])
            except ReaderFailed as failed:
                outcomes.append(failed.reason)
            except AssertionError:
                outcomes.append("none: it skips them silently")
            else:
                outcomes.append("")
    if kind.startswith("compressed"):
        assert outcomes[1] == ""
    else:
        assert re.sub(r"\d+", "N", outcomes[0]) == re.sub(r"\d+", "N", outcomes[1])
        assert len(read) < 2 or read[0] == read[1]
    what = {
        "compressed": "compressed transactions",
        "tagged": "GTIDs with tags",
        "xa": "XA transactions, as from the source",
        "compressed_events": "compressed events",
    }[kind]
    if outcomes[0]:
        limits(str(program), what, source_name(chain), f"`{outcomes[0][:200]}`")
    else:
        works(str(program), what, source_name(chain))
