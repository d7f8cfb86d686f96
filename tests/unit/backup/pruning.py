"""Runs ``backup prune --binlogs`` against nodes whose answers a test chooses. Tests import the fixtures."""

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from unit.backup.archives import Archive

from kingbus_node.api.binlogs import ArchiveStatus, Binlog, PurgeResult
from kingbus_node.api.client import AdminClient
from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.recovery.backup import expiry
from kingbus_node.retention.disconnected_replicas import MARGIN

PLAN = ["one", "store", "one", "store", "file"] * 6
"""File N has the transactions 2N-1 and 2N, each in an object with that number."""


@pytest.fixture
def cluster(monkeypatch):
    """The answers of the nodes. integration/backup/test_expiring_binlogs.py has real ones."""
    state = SimpleNamespace(silent=[], quorum=True, leader="n1", replicas=[], name="a", held=0, purged=[])
    state.files = [Binlog(f"binlog.{number:06}", MARGIN, True, archived=True) for number in range(1, 8)]

    def purge(_, to, _before):
        state.purged.append(to)
        return PurgeResult(0, to, "", held=state.held)

    monkeypatch.setattr(AdminClient, "status", lambda *_, **__: state)
    monkeypatch.setattr(AdminClient, "binlogs", lambda _: state.files)
    monkeypatch.setattr(AdminClient, "purge", purge)
    monkeypatch.setattr(expiry, "find_archive", lambda _: state.name)
    return state


@pytest.fixture
def make(cluster):
    def archive(flavor=Flavor.MYSQL, plan=PLAN):
        made = Archive(stack, flavor, plan)
        cluster.archive = ArchiveStatus(made.settings.url)
        return made

    with ExitStack() as stack:
        yield archive


def prune(archive, *options, code=0):
    result = archive.run("backup", "prune", "--keep=2", "--binlogs", "-o", "json", *options)
    assert result.exit_code == code, result.output
    return json.loads(result.stdout)["binlogs"]
