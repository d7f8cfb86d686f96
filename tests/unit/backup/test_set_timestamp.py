"""A restore does not believe the time of an event, because a client can choose it with SET TIMESTAMP."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from unit.restore.histories import MINUTE

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.recovery.restore.choose_dump import choose_dump
from kingbus_node.jobs.recovery.restore.job import await_target
from kingbus_node.jobs.recovery.restore.served_log import NotArchivedError, Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget

pytestmark = pytest.mark.parametrize("flavor", Flavor)


@pytest.mark.parametrize("dated", ["dated back", "dated ahead"])
def test_newest_backup_before_the_target_is_chosen(make, tmp_path, monkeypatch, flavor, dated):
    monkeypatch.setattr("kingbus_node.jobs.copies.backups.check_series", lambda *_: None)
    archive = make(flavor, [*["one", "store"] * 8, dated, "store", "one", "store", "one"])
    ids = {number: archive.add_at(number) for number in (1, 2, 3, 4, 5, 6, 7, 10)}
    gtid, committed = archive.source.commits[8]
    session = SimpleNamespace(tick=lambda: None, observer=Observer(), address="db")
    with closing(Restore(archive.catalog, tmp_path / "restore", 1 << 30, RestoreTarget(gtid=gtid))) as restore:
        dump, _ = choose_dump(restore, session, None, (), accept_differences=False, clone_login=None)
        assert dump.name == ids[7]
        assert restore.end_time() == committed / 1e6


def test_event_that_is_dated_ahead_does_not_prove_that_the_archive_is_complete(make, tmp_path, flavor):
    archive = make(flavor, ["one", "dated ahead"])
    context = SimpleNamespace(
        archive_config=SimpleNamespace(archive=ArchiveSettings(url=archive.settings.url)),
        open_archive=lambda: archive.catalog,
        observer=Observer(),
        knows_cluster=False,
    )
    target = RestoreTarget(timestamp=archive.source.commits[-1][1] + MINUTE)
    with pytest.raises(NotArchivedError):
        await_target(context, target, tmp_path)
