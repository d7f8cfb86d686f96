"""Debezium's MySQL connector, in its embedded engine, as a user without `query_as`: the table definitions come from
an earlier snapshot at the source, or from the log. test_cdc_recipes.py covers the snapshot through a node.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from support.servers.cdc_workload import source_name, write_common_kinds
from support.servers.compatibility import Works

from clients.conftest import Chains
from clients.programs import debezium
from clients.reading import assert_equal, debezium_settings, run_reader, write_marker

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]
every_release = pytest.mark.parametrize("release", ["mysql-8.0", "mysql-8.4", "mysql-9.7"])


@every_release
def test_debezium_snapshots_source_and_streams_from_node(
    release: str, chains: Chains, tmp_path: Path, works: Works
) -> None:
    chain, program = chains(release), debezium()
    write_common_kinds(chain)
    write_marker(chain.workload, "in the snapshot")
    root = {"database_user": "root", "database_password": ""}
    with run_reader(
        program, debezium_settings(tmp_path, chain.source.port, "in the snapshot", **root), tmp_path
    ) as running:
        read = running.finish()
    stored = (tmp_path / "offsets").read_bytes()
    assert b'"pos"' in stored
    assert b'"snapshot"' not in stored, "the snapshot is not complete: it would be taken again, at the node"
    write_common_kinds(chain)
    write_marker(chain.workload, "from a node")
    with run_reader(program, debezium_settings(tmp_path, chain.node.port, "from a node"), tmp_path, read) as running:
        read = running.finish()
        assert_equal(chain.source, read, gtids=False)
    assert read.gtids
    works(str(program), "snapshot from the source, changes from a node", source_name(chain))


@every_release
def test_debezium_without_snapshot_learns_schema_from_binlog(
    release: str, chains: Chains, tmp_path: Path, works: Works
) -> None:
    """The binlog still contains the CREATE TABLE statements."""
    chain, program = chains(release), debezium()
    write_common_kinds(chain)
    write_marker(chain.workload, "without a snapshot")
    never = {"snapshot_mode": "never"}
    with run_reader(
        program, debezium_settings(tmp_path, chain.node.port, "without a snapshot", **never), tmp_path
    ) as running:
        assert_equal(chain.source, running.finish(), gtids=False)
    works(str(program), "without snapshot", source_name(chain))


@every_release
def test_debezium_reads_over_tls(release: str, chains: Chains, tmp_path: Path, works: Works) -> None:
    chain, program = chains(release), debezium()
    write_common_kinds(chain)
    write_marker(chain.workload, "over TLS")
    tls = {"snapshot_mode": "never", "database_ssl_mode": "required"}
    with run_reader(program, debezium_settings(tmp_path, chain.node.port, "over TLS", **tls), tmp_path) as running:
        assert_equal(chain.source, running.finish(), gtids=False)
    works(str(program), "TLS", source_name(chain))
