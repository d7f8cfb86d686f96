"""What commands cost on an old archive, in requests. ``make bench-age`` also measures CPU time and memory."""

from __future__ import annotations

from contextlib import closing

import pytest
from support.servers.aged_site import AgedSite
from support.servers.old_archive import take_sample
from support.servers.restoring_into import ArchivedSource

from kingbus_node.demo.servers.replication import executed_gtids

RELEASE = "mysql-8.4"


@pytest.fixture(scope="module")
def aged(module_pool):
    """Return a function that opens an `AgedSite`."""
    origin = ArchivedSource(module_pool, RELEASE)
    sample = take_sample(origin)
    return lambda **options: closing(AgedSite(origin, sample, **options))


def test_generated_archive_verifies_and_restores(aged, module_pool):
    with aged(files=3, backups=1, parts=3, on_disk=True) as site:
        assert "no problems" in site.on_archive("archive", "verify").output
        site.restore(server := module_pool.server(RELEASE))
        assert executed_gtids(server) == site.archive.gtids_at(site.archive.end)
