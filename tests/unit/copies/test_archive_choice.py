"""Which settings a job that fills a server reads backups with, if it has no --config."""

from types import SimpleNamespace

import pytest
from support.errors import refused

from kingbus_node.api.binlogs import ArchiveStatus
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.copies import inputs
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.store.state import LogState


@pytest.fixture
def choose(monkeypatch):
    """Return a function of the archive's URL on the nodes, and of the settings in the cluster's files."""
    monkeypatch.setattr(inputs, "open_archive", lambda settings, *_: settings)
    monkeypatch.setattr(inputs, "free_large_buffers", lambda: None)

    def choose(url, own):
        context = SimpleNamespace(
            client=SimpleNamespace(archive=lambda: ArchiveStatus(url)),
            cluster=SimpleNamespace(archive_config=lambda: own and SimpleNamespace(archive=own)),
        )
        return inputs.open_backups(context, SimpleNamespace(source="db1:3306", state=LogState()), FillOptions())

    return choose


@pytest.mark.parametrize("url", ["s3://backups/shop", "file:///backups"])
def test_backups_are_read_with_the_settings_in_the_clusters_files(choose, url):
    own = ArchiveSettings(url=url)
    assert choose(url, own) is own


@pytest.mark.parametrize("own", [None, ArchiveSettings(), ArchiveSettings(url="s3://backups/other")])
def test_nodes_directory_is_read_without_files_or_beside_those_of_another_cluster(choose, own):
    assert choose("file:///backups", own).url == "file:///backups"


def test_object_store_without_settings_asks_for_config(choose):
    with refused(Reason.BACKUP, naming="--config"):
        choose("s3://backups/shop", None)
