"""Compares a node's binlogs with the source's, byte for byte."""

import filecmp
import itertools
import tempfile
from pathlib import Path

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.servers.replication import has_gtids
from kingbus_node.demo.waiting import wait_until
from support.clients.raw import NotServedError, fetch_files
from support.testbeds.chain import Chain


def assert_files_equal(chain: Chain, since: str = "") -> None:
    """Download the files from `since` on from node and source with the flavour's own tool, and assert equality.

    On MySQL with GTIDs this is done twice: by file position and by GTID.
    """
    for gtid in (False, True) if chain.source.flavor is Flavor.MYSQL and has_gtids(chain.source) else (False,):
        with tempfile.TemporaryDirectory(dir=chain.node.directory) as work:
            from_node, from_source = _fetch_both(chain, Path(work), since, gtid)
            fetched = sorted(path.name for path in from_source.iterdir())
            assert sorted(path.name for path in from_node.iterdir()) == fetched
            for name in fetched:
                difference = first_difference(from_node / name, from_source / name)
                assert difference is None, f"{name} ({'GTID' if gtid else 'file'} dump): {difference}"


def _fetch_both(chain: Chain, work: Path, since: str, gtid: bool) -> tuple[Path, Path]:
    """Download the files from node and source, and return the two directories.

    It retries if the source wrote meanwhile, as MariaDB does with a BINLOG_CHECKPOINT after a rotation, or if the node
    ended the dump because it lost quorum contact on a busy machine.
    """
    attempts = itertools.count()
    errors: list[str] = []

    def fetched() -> tuple[Path, Path] | None:
        attempt = next(attempts)
        chain.wait_node()
        files = chain.source.sql("SHOW BINARY LOGS")
        names = [name for row in files if (name := text(row[0])) >= since]
        directories = work / f"node-{attempt}", work / f"source-{attempt}"
        servers = (chain.node.place.host, chain.node.port), ("127.0.0.1", chain.source.port)
        try:
            for (host, port), directory in zip(servers, directories, strict=True):
                fetch_files(chain.source.binaries, port, directory, names, gtid=gtid, host=host)
        except NotServedError as error:
            errors.append(str(error))
            return None
        return directories if chain.source.sql("SHOW BINARY LOGS") == files else None

    return wait_until(fetched, 120, "the same files from node and source", interval=0.2, found=lambda: str(errors))


def first_difference(from_node: Path, from_source: Path) -> str | None:
    """Describe the first difference between two files, or return None if they are equal."""
    if filecmp.cmp(from_node, from_source, shallow=False):
        return None
    a, b = from_node.read_bytes(), from_source.read_bytes()
    at = next((n for n, (x, y) in enumerate(zip(a, b, strict=False)) if x != y), min(len(a), len(b)))
    return (
        f"{len(a)} bytes from the node, {len(b)} from the source; they part at {at}: "
        f"{a[at : at + 40].hex()} instead of {b[at : at + 40].hex()}"
    )
