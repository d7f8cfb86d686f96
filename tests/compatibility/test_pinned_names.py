"""Names that look private, but that other releases, stored data or generated clients depend on.

A rename tool changes both ends at once, so other tests would pass while upgrades break. Add names here; remove none.
"""

import dataclasses
import importlib.util
import json
from pathlib import Path

import pytest
from unit.admin.fakes import FakeCommands, FakeNode

from compatibility.observe import schema_fields
from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.openapi import document
from kingbus_node.admin.server import AdminServer
from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.api.verification import Corruption, Report
from kingbus_node.archive import format as archive_format
from kingbus_node.cluster.filtered_replicas import Doubt
from kingbus_node.config.schema import AdminSettings
from kingbus_node.dbserver import parallel_change
from kingbus_node.dbserver.cascades import LOAD_CASCADES_IN_APPLIER
from kingbus_node.dbserver.parallel_apply import MARIADB_QUEUE, MARIADB_THREADS, MYSQL_WORKERS, ONE_WORKER
from kingbus_node.dbserver.semi_sync_dumps import _lock_names
from kingbus_node.healing.abandoned_sessions import rewind_tag
from kingbus_node.jobs.copies.inventory import Inventory
from kingbus_node.jobs.copies.plugin_settings import INSTALL_LOCK, RECORD_PREFIX, RECORD_VARIABLE
from kingbus_node.jobs.recovery.backup.abandoned_clone import _DONOR_LOCK, _WATCHER_LOCK
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.store.catalogue import FileInfo

SCHEMAS = Path(__file__).parent / "data" / "openapi-schemas.txt"
PROBLEM_CODES = SCHEMAS.with_name("problem-codes.txt")


def test_openapi_schemas_keep_their_names_and_fields():
    server = AdminServer(AdminSettings(), "node-1", FakeNode(), FakeCommands(), Metrics("1"))
    openapi = document(server.routes(), secured=True)
    served = dict(schema_fields(openapi))
    pinned = {name: set(fields) for name, *fields in map(str.split, SCHEMAS.read_text().splitlines())}
    assert served.keys() == pinned.keys()
    assert {name: fields - served[name] for name, fields in pinned.items() if fields - served[name]} == {}
    components = openapi["components"]["schemas"]
    assert all(schema.get("title", name) == name for name, schema in components.items())


def test_status_problems_keep_their_codes():
    assert set(PROBLEM_CODES.read_text().split()) == {code.value for code in ProblemCode}


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (PurgeOutcome, "oldest purged held readers"),
        (Report, "segments entries transactions bytes gaps damages"),
        (Inventory, "databases objects foreign"),
        (Corruption, "file offset entry problem"),
        (
            ReplicaReport,
            (
                "connection_id server_id uuid host port user version registered report_host report_port file position "
                "index timestamp gtid_sent sent_bytes started sent_before semi_sync acks acked_file acked_position "
                "once by_gtid last_seen error forgotten current_index tables saved_bytes saved_before needs_purged "
                "old_password stale_login"
            ),
        ),
    ],
    ids=["purge", "verify", "inventory", "corruption", "replica"],
)
def test_dataclasses_that_become_json_keep_their_fields(kind, fields):
    assert {field.name for field in dataclasses.fields(kind)} >= set(fields.split())


def test_doubts_keep_their_stored_values():
    assert set(Doubt) >= {
        "(a replication filter)",
        "(ignored errors)",
        "(a replication error)",
        "(a crash)",
        "(the same server_id)",
        "(an import)",
        "(a difference)",
        "(a failed transaction)",
        "(a repeated transaction)",
        "(a skipped transaction)",
        "(parallel apply)",
    }


def test_archive_object_keeps_its_stored_keys():
    file = FileInfo(id=1, name="a.1", source_name="b.1", start_index=2, end_pos=300, closed=True, skipped=4)
    metadata = archive_format.ObjectMetadata(
        5, 6, 7, 8, [(5, 1000)], {"a": 1}, [file], cancelled=True, number=9, offset=10
    )
    keys = archive_format.Keys()
    data = archive_format.pack(metadata, b"", keys, "name")
    layout = archive_format.parse_layout(data, "name")
    assert json.loads(archive_format.zstd.decompress(data[archive_format.HEAD_SIZE : layout.metadata_end])) == {
        "first": 5,
        "last": 6,
        "size": 7,
        "previous_term": 8,
        "times": [[5, 1000]],
        "snapshot": {"a": 1},
        "files": [[1, "a.1", "b.1", 2, 300, True, 4]],
        "cancelled": True,
        "number": 9,
        "offset": 10,
    }
    assert archive_format.read_metadata(data, layout, keys, "name") == dataclasses.replace(metadata, length=len(data))


@pytest.mark.parametrize("module", ["kube.prestop", "cli.__main__", "cli.auto_fill"])
def test_modules_started_by_name_keep_their_paths(module):
    """Every StatefulSet names the preStop hook, and its operator may be of another release."""
    assert importlib.util.find_spec(f"kingbus_node.{module}") is not None


def test_named_locks_by_which_a_leader_finds_its_predecessor_keep_their_names():
    assert (_lock_names("UUID")[0], rewind_tag("UUID")) == ("kingbus.dump.UUID.0", "kingbus.rewind.UUID")


def test_record_of_settings_that_are_set_aside_keeps_its_names():
    assert (RECORD_VARIABLE, RECORD_PREFIX, INSTALL_LOCK) == ("report_password", "kingbus settings ", "kingbus.plugins")


def test_record_of_parallel_apply_keeps_its_names():
    """`failover off` of a later release must recognize what this one has set, which includes the values."""
    assert (parallel_change.RECORD_VARIABLE, parallel_change.RECORD_PREFIX) == ("report_user", "kingbus-replaced")
    assert list(parallel_change.RECORD_WORDS.values()) == ["type", "order", "workers", "tracking", "init"]
    assert (parallel_change.SERIAL_WORD, ONE_WORKER) == ("serial", "1")
    assert LOAD_CASCADES_IN_APPLIER == (
        "DO IF(EXISTS (SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS "
        "WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL')) "
        "AND EXISTS (SELECT 1 FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE = 'PROCESS'), "
        "(SELECT COUNT(*) FROM information_schema.INNODB_TABLES), 0)"
    )
    assert (MYSQL_WORKERS, MARIADB_THREADS, MARIADB_QUEUE) == (32, 32, 1_000_000)


def test_named_locks_by_which_a_backup_finds_an_abandoned_clone_keep_their_names():
    assert (_DONOR_LOCK, _WATCHER_LOCK) == ("kingbus.clone.donor", "kingbus.clone.watcher")
