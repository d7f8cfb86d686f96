"""Bootstrapping from an archive, wherever the archive ends and whenever the node crashes."""

import os
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from unit.archive.buckets import catalog_in, upload_all, uploader_of
from unit.store.samples import NOOP, executed, new_log, write

from kingbus_node.admin import archive_bootstrap as bootstrap
from kingbus_node.admin.archive_bootstrap import Bootstrap
from kingbus_node.admin.bodies import BootstrapRequest
from kingbus_node.archive import uploader
from kingbus_node.archive.bucket import Bucket, ColdObjectError
from kingbus_node.archive.existing import ExistingArchives
from kingbus_node.archive.format import Keys
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.loader import parse
from kingbus_node.config.schema import ArchiveSettings, Config
from kingbus_node.demo.waiting import wait_until
from kingbus_node.failover.state import is_primary
from kingbus_node.raft.configuration import Configuration, Member
from kingbus_node.store.entry import Entry, Json, Kind, Meta
from kingbus_node.store.errors import RestoreError
from kingbus_node.store.log import Log
from kingbus_node.store.transfer import StagedLog, segment_offers, stage
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

REQUEST = BootstrapRequest(from_archive=True, cluster_id="new", voters=3)
CONTINUE = BootstrapRequest(continue_archive=True, cluster_id="new", voters=3)


class LostCluster:
    """The log of a cluster of three, with 20 transactions in two files, and its archive."""

    def __init__(self, directory: Path) -> None:
        self.bucket = directory / "bucket"
        document = {
            "raft": {"listen": "127.0.0.1:7401"},
            "source": {"endpoints": ["db1:3306"], "user": "repl", "password_file": "pw"},
            "archive": {"url": f"file://{self.bucket}", "interval": "100ms"},
        }
        self.config: Config = parse(document, directory, {})
        self.log, self.source = new_log(directory / "old", transactions=10)
        members = Configuration(tuple(Member(f"node-{number}:7401", incarnation=number) for number in (1, 2, 3)))
        self.store(Entry(Kind.CONFIGURATION, meta=Meta(members=members.encode())))
        self.set_metadata({"archive": {"cluster": "old", "parts": [["a", 1]]}})
        self.store(self.source.file(), *(self.source.transaction() for _ in range(10)))

    def store(self, *entries: Entry) -> None:
        write(self.log, *entries, term=7)
        upload_all(self.log.directory, catalog_in(self.bucket, keys=Keys()))

    def set_metadata(self, metadata: dict[str, Json]) -> None:
        self.store(Entry(Kind.STATE, meta=Meta(json=metadata)))

    @contextmanager
    def node(self, name: str = "new") -> Iterator[tuple[Bootstrap, Log, Cluster]]:
        options = ClusterOptions(Address("127.0.0.1", 0), "node-1:7401", min_free_bytes=0)
        with closing(Log.open(self.bucket.with_name(name))) as log, closing(Cluster(log, "node-1", options)) as cluster:
            yield Bootstrap(LiveConfig(self.config), log, cluster), log, cluster


@pytest.fixture
def lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LostCluster]:
    monkeypatch.setattr(uploader, "MAX_OBJECT_BYTES", 1000)
    monkeypatch.setattr(bootstrap, "CLAIM_SECONDS", 0)
    monkeypatch.setattr(bootstrap, "_CLAIM_DELAY", 0)
    made = LostCluster(tmp_path)
    yield made
    made.log.close()


def test_bootstrap_keeps_complete_transactions_and_drops_members(lost: LostCluster) -> None:
    end, source = lost.log.state, lost.source
    lost.store(source.fragment(first=True), *(source.fragment() for _ in range(6)), source.fragment(last=True))
    max((lost.bucket / "a").iterdir()).unlink()
    with lost.node() as (node, log, cluster):
        result = node.start(REQUEST)
        assert node.start(REQUEST) == result
        assert "ends at 2023-11-14 22:13:40 UTC" in result.warnings[0]
        assert (str(log.state.executed), log.state.file, log.state.open_index) == (executed(20), end.file, None)
        assert (cluster.cluster_id, len(cluster.members()), cluster.expected_voters) == ("new", 1, 3)
        assert segment_offers(log)[-1].last_index > end.index, "others can copy it"
        assert not log.state.metadata.settings.stopped
        with pytest.raises(CommandRejected, match="already belongs to a running cluster"):
            node.start(BootstrapRequest(from_archive=True))


def test_bootstrap_works_again_after_the_new_clusters_first_upload(
    lost: LostCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uploader, "MAX_OBJECT_BYTES", 1 << 20)
    with lost.node() as (node, log, _):
        node.start(REQUEST)
        parts = list(log.state.metadata.archive.parts)
        upload_all(log.directory, catalog_in(lost.bucket, *parts, keys=Keys()))
    assert open_archive(lost.config.archive).parts == parts
    first = open_archive(lost.config.archive).lookup(parts[-1].first)
    assert first is not None
    assert first.snapshot == lost.log.state.to_json(), "it goes on where the old one ends"
    with lost.node("third") as (node, log, _):
        # the new cluster may still be waiting for its voters
        with pytest.raises(CommandRejected, match="already bootstrapped from this archive"):
            node.start(BootstrapRequest(from_archive=True))
        (claim,) = lost.bucket.glob("a/claim-*")
        claim.unlink()
        node.start(BootstrapRequest(from_archive=True))
        assert str(log.state.executed) == executed(20)


@pytest.mark.parametrize("known", [{"opened": {"server": "db1:3306"}}, {"source_settings": {"endpoints": ["db0:1"]}}])
def test_bootstrap_discards_failover_state_and_stops_the_source(lost: LostCluster, known: dict[str, Json]) -> None:
    lost.set_metadata({"protected": ["db1:3306"], "promotion": {"number": 1}, "cluster_uuid": "old", **known})
    with lost.node() as (node, log, _):
        assert "kingbus source start" in node.start(REQUEST).warnings[1]
        metadata = log.state.metadata
    assert (metadata.settings.stopped, metadata["opened"], metadata.keys() & {"protected", "promotion"}) == (
        True,
        False,
        set(),
    )
    assert metadata["cluster_uuid"] != "old"


def test_bootstrap_is_refused_if_the_archive_grows(lost: LostCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    fetched, grown = threading.Event(), threading.Event()

    def slowly(log: Log) -> StagedLog:
        fetched.set()
        assert grown.wait(60)
        return stage(log)

    monkeypatch.setattr(bootstrap, "stage", slowly)
    with lost.node() as (node, log, cluster):
        with monkeypatch.context() as patch:
            patch.setattr(bootstrap, "_PROGRESS_AFTER", 0)
            assert node.start(REQUEST).fetching
        assert fetched.wait(60)
        lost.store(lost.source.transaction())
        grown.set()
        for _ in range(2):  # also once it has stopped growing
            with pytest.raises(CommandRejected, match="has grown"):
                node.start(REQUEST)
        assert (cluster.cluster_id, log.last_index) == ("", 0)


def test_each_step_is_reported(lost: LostCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    steps, download, go_on = [], bootstrap._download, threading.Event()

    def noting(*arguments):
        steps.append(node.progress)
        assert go_on.wait(60)
        return download(*arguments)

    monkeypatch.setattr(bootstrap, "_download", noting)
    with lost.node() as (node, _, _):
        wait_until(
            lambda: node.start(REQUEST, 0).progress == f"looking for the end of file://{lost.bucket}", 60, "a step"
        )
        go_on.set()
        assert node.start(REQUEST).cluster_id == "new"
        assert node.progress == ""
    percents = [int(step.split()[-2]) for step in steps if step.startswith("downloading the newest binlog")]
    assert len(percents) > 1
    assert percents == sorted(set(percents))
    assert 0 < percents[0] < percents[-1] < 100


def test_bootstrap_is_refused_with_a_gap_in_the_newest_binlog(lost: LostCluster) -> None:
    obj = sorted((lost.bucket / "a").iterdir())[-2]
    away = obj.rename(lost.bucket.with_name("away"))
    with lost.node() as (node, _, _):
        with pytest.raises(CommandRejected, match="has a gap in its newest binlog"):
            node.start(REQUEST)
        away.rename(obj)
        assert node.start(REQUEST).cluster_id == "new"


def test_kill_during_bootstrap_leaves_an_empty_or_complete_log(
    lost: LostCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    left: list[str] = []
    rename = os.replace

    def note(old: Path, new: Path) -> None:
        rename(old, new)
        if threading.current_thread().name in ("bootstrap", "raft"):
            left.append(f"killed-{len(left)}")
            shutil.copytree(log.directory, log.directory.with_name(left[-1]))

    with lost.node() as (node, log, _), monkeypatch.context() as patch:
        patch.setattr(os, "rename", note)
        patch.setattr(os, "replace", note)
        node.start(REQUEST)
    found = set()
    for name in left:
        with lost.node(name) as (node, log, cluster):
            found.add((cluster.cluster_id, cluster.is_voter, log.last_index > 0))
            assert node.start(REQUEST).cluster_id == "new"
            assert (str(log.state.executed), cluster.expected_voters) == (executed(20), 3)
    assert found == {("", False, False), ("new", True, True)}
    with lost.node(left[-1]) as (_, _, cluster):
        wait_until(lambda: cluster.is_leader, 60, "it to lead without another order")


def test_archive_is_superseded_only_by_one_that_contains_it(lost: LostCluster) -> None:
    with lost.node() as (node, log, _):
        node.start(REQUEST)
        archive = log.state.metadata.archive
        assert archive is not None
        upload_all(log.directory, catalog_in(lost.bucket, *archive.parts, keys=Keys()))
    with lost.node("third") as (node, log, _):
        with pytest.raises(CommandRejected, match="that is not superseded"):
            node.start(BootstrapRequest(from_archive=True, archive="a"))
        lost.store(lost.source.transaction())  # the old cluster was only idle
        with pytest.raises(CommandRejected, match="choose with --archive"):
            node.start(BootstrapRequest(from_archive=True))
        node.start(BootstrapRequest(from_archive=True, archive="a"))
        assert str(log.state.executed) == executed(21)


def test_continued_archive_has_no_route_even_without_failover(lost: LostCluster) -> None:
    with lost.node() as (node, log, _):
        node.start(CONTINUE)
        metadata = log.state.metadata | {"opened": None}  # a leader without failover deletes this key
        assert (str(log.state.executed), metadata.awaits_source) == (executed(20), True)
        assert not is_primary(lost.config, metadata, "db1:3306")


def test_continue_archive_starts_empty_only_once_the_store_shows_no_binlogs(lost: LostCluster) -> None:
    max((lost.bucket / "a").iterdir()).write_bytes(b"unreadable")
    with lost.node() as (node, log, cluster):
        with pytest.raises(CommandRejected):
            node.start(CONTINUE)
        assert cluster.is_new
        shutil.rmtree(lost.bucket / "a")
        assert node.start(CONTINUE).cluster_id == "new"
        assert (log.state.file, log.state.metadata.awaits_source, cluster.expected_voters) == (None, False, 3)


def test_own_archive_is_preferred_to_a_later_or_unreadable_one(lost: LostCluster) -> None:
    with lost.node() as (node, log, _):
        node.start(CONTINUE)
        parts = list(log.state.metadata.archive.parts)
        upload_all(log.directory, catalog_in(lost.bucket, *parts, keys=Keys()))
    assert open_archive(lost.config.archive, None, lambda: "unknown").parts == parts
    (lost.bucket / "b").mkdir()
    (lost.bucket / "b" / f"{1:020d}").write_bytes(b"unreadable")
    assert open_archive(lost.config.archive, None, lambda: "old").parts == parts[:1]
    assert open_archive(lost.config.archive, None, lambda: "new").parts == parts


def test_superseded_cold_archive_is_not_needed(lost: LostCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with lost.node() as (node, log, _):
        node.start(REQUEST)
        parts = list(log.state.metadata.archive.parts)
        upload_all(log.directory, catalog_in(lost.bucket, *parts, keys=Keys()))
    read = Bucket.read

    def read_unless_old(bucket, name, end):
        if name.startswith("a/"):
            raise ColdObjectError(bucket.url, name)
        return read(bucket, name, end)

    monkeypatch.setattr(Bucket, "read", read_unless_old)
    assert open_archive(lost.config.archive).parts == parts
    with pytest.raises(RestoreError, match=r"/a/\d+ is in cold storage"):
        open_archive(lost.config.archive, "a")


@pytest.mark.parametrize(
    ("directory", "warning"),
    [
        ("bucket/0123456789abcdef", "--archive 0123456789abcdef`"),
        ("bucket/backups", None),
        ("other", "could not check"),
    ],
)
def test_init_warns_of_an_existing_archive(tmp_path: Path, directory: str, warning: str | None) -> None:
    (tmp_path / directory).mkdir(parents=True)
    (tmp_path / directory / f"{1:020d}").touch()
    existing = ExistingArchives(ArchiveSettings(url=f"file://{tmp_path}/bucket"), lambda: True)
    existing.start()
    found = existing.warnings()
    existing.stop()
    assert [warning in one for one in found] == ([True] if warning else [])
    assert ("--from-archive" in existing.advice()) == directory.endswith("def")


def test_bootstrap_is_refused_if_another_finished_meanwhile(lost: LostCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def overtaken(staged: Log) -> StagedLog:
        monkeypatch.setattr(bootstrap, "stage", stage)
        with lost.node("other") as (node, log, _):
            node.start(BootstrapRequest(from_archive=True))
            archive = log.state.metadata.archive
            assert archive is not None
            upload_all(log.directory, catalog_in(lost.bucket, *archive.parts, keys=Keys()))
        return stage(staged)

    monkeypatch.setattr(bootstrap, "stage", overtaken)
    with lost.node() as (node, _, _), pytest.raises(CommandRejected, match="that is not superseded"):
        node.start(REQUEST)


def test_only_one_of_two_concurrent_bootstraps_wins_the_claim(lost: LostCluster) -> None:
    with lost.node("first") as (first, _, one), lost.node("second") as (second, _, other):
        with ThreadPoolExecutor() as threads:
            attempts = [threads.submit(node.start, BootstrapRequest(from_archive=True)) for node in (first, second)]
        (refusal,) = filter(None, (outcome.exception() for outcome in attempts))
        (winner,) = (cluster for cluster in (one, other) if cluster.cluster_id)
        assert f"disk {winner.incarnation} of node-1" in str(refusal)
    with lost.node("third") as (node, log, _):
        with pytest.raises(CommandRejected, match=r"delete a/claim-2-\d+ in file://"):
            node.start(REQUEST)
        assert log.last_index == 0
        (claim,) = lost.bucket.glob("a/claim-*")
        claim.unlink()
        assert node.start(REQUEST).cluster_id == "new"


def test_overwritten_claim_does_not_count(lost: LostCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def takes_both(_: Bucket, name: str, __: bytes) -> bool:
        (lost.bucket / name).write_text("disk 7 of node-2")
        return True

    monkeypatch.setattr(Bucket, "create", takes_both)
    with lost.node() as (node, _, _), pytest.raises(CommandRejected, match="disk 7 of node-2"):
        node.start(REQUEST)


def test_reported_archive_end_ignores_later_control_entries(lost: LostCluster) -> None:
    writer = uploader_of(lost.log.directory, catalog_in(lost.bucket, keys=Keys()))
    write(lost.log, lost.source.transaction(), NOOP, term=8)
    assert writer.step()
    with lost.node() as (node, _, _):
        assert "ends at 2023-11-14 22:13:41 UTC" in node.start(REQUEST).warnings[0]
