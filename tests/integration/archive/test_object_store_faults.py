"""The archive on a real object store that is unreachable, loses objects, or is shared with a copy of the cluster.

The fault is reported, only clients that need the store wait for it, and no dump skips over a gap.
"""

import hashlib
import os
import shutil
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import cycle
from pathlib import Path

import pytest
from stress import archive_uploads
from support.clients.raw import dump, file_command
from support.jobs.archives import (
    TINY_STORAGE,
    archive_status,
    restoring,
    verify_archive,
    wait_applied,
    wait_archived,
    wait_purged_locally,
)
from support.nodes.processes import NodeProcess
from support.object_stores.object_store import ObjectStore
from support.object_stores.s3_proxy import Fault, S3Proxy
from support.servers import semi_sync
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload
from unit.archive.buckets import objects_in
from unit.restore.histories import archived, gtids_up_to

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore, new_backup_id
from kingbus_node.archive.bucket import PAGE, Bucket, BucketError
from kingbus_node.archive.format import Keys, object_name
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.archive.store_errors import OutageError
from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Options, connect
from kingbus_node.demo.servers.replication import FilePosition, Upstream, executed_gtids, replicate, status
from kingbus_node.demo.waiting import wait_until

CHECKSUMS = ["SET @source_binlog_checksum = 'CRC32'"]


@pytest.fixture
def gate(store: ObjectStore) -> Iterator[S3Proxy]:
    with closing(S3Proxy(store.port)) as gate:
        yield gate


def with_history(pool: Pool, flavor: Flavor, archive: dict[str, object], options: Options | None = None) -> Chain:
    """Start a chain with six binlog files, each in its own objects. The first five are only in the archive."""
    chain = Chain.start(pool, flavor, options=options, settings={"archive": archive, "storage": TINY_STORAGE})
    chain.source.sql("CREATE TABLE w.noise (id SERIAL, data MEDIUMBLOB)")
    for _ in range(5):
        chain.source.sql(f"INSERT INTO w.noise (data) VALUES (0x{os.urandom(250_000).hex()})")
        chain.workload.flush_logs()
        chain.wait_node()
        wait_archived(chain.node)
    wait_purged_locally(chain.node)
    return chain


def names(node: NodeProcess) -> list[str]:
    _, files = node.request("GET", "/v1/binlogs")
    assert isinstance(files, list)
    return [one["name"] for one in files]


def wait_health(node: NodeProcess, words: str) -> None:
    def health() -> str:
        return str(node.status()["verdict"])

    wait_until(lambda: words in health(), 120, words, interval=0.2, found=health)


@pytest.mark.timeout(900)
def test_each_entry_is_archived_once_despite_upload_and_leader_faults(pool: Pool, store: ObjectStore) -> None:
    archive_uploads.run_leader_faults(pool, store, Flavor.MYSQL, 3, 18, lambda _: None)


def test_listing_has_every_object_beyond_the_first_page(store: ObjectStore) -> None:
    bucket = Bucket(ArchiveSettings.model_validate(store.settings(url="s3://binlogs/pages")))
    names = [f"id.{number:08d}" for number in range(PAGE + 10)]
    with ThreadPoolExecutor(4) as threads:
        assert all(threads.map(lambda name: bucket.create(f"backup-parts/{name}", b"x"), names))
    assert sorted(name for name, _ in bucket.names("backup-parts")) == names
    assert [name for name, _ in bucket.names("backup-parts", "id.0000050")] == names[500:510]
    assert bucket.count([f"backup-parts/id.{number:08d}" for number in range(5, PAGE + 20)]) == PAGE + 5


def test_backup_survives_an_outage_at_each_request(store: ObjectStore, gate: S3Proxy, monkeypatch) -> None:
    monkeypatch.setattr("kingbus_node.archive.patient_bucket._FIRST_PAUSE", 0.001)
    monkeypatch.setattr("kingbus_node.archive.backups._TRANSFERS", 1)
    settings = ArchiveSettings.model_validate(store.settings(gate.port, url="s3://binlogs/outages"))
    with archived(Flavor.MYSQL, ["one"]) as (_, source, directory):
        for path in (directory / "bucket" / "a").iterdir():
            Bucket(settings).create(f"a/{path.name}", path.read_bytes())
    # The client itself tries three times, so each request fails once.
    faults = cycle([Fault.THROTTLED, Fault.RESPONSE_LOST, Fault.THROTTLED, Fault.NONE])
    conflicts = iter([Fault.CONFLICT])
    gate.choose_fault = lambda method: (next(conflicts, None) if method == "PUT" else None) or next(faults)

    catalog = open_archive(settings)
    backups, backup_id, gtids = BackupStore(catalog.bucket, Keys([bytes(32)])), new_backup_id(0), gtids_up_to(source, 1)
    written = backups.write_parts(backup_id, [b"a dump"])
    backups.commit(Backup(backup_id, BackupKind.DUMP, Flavor.MYSQL, "db", "8.4", gtids, gtids, 0, 0, "a", 0, *written))
    assert [*backups.read(backups.get(backup_id))] == [b"a dump"]
    backups.delete(backup_id)
    gate.heal()
    assert (backups.ids(), backups.stored_parts()) == ([], {})


def test_only_an_outage_is_waited_for_and_not_forever(store: ObjectStore, gate: S3Proxy, monkeypatch, tmp_path) -> None:
    monkeypatch.setattr("kingbus_node.archive.patient_bucket.RETRY_TIMEOUT", 0)
    (tmp_path / "wrong").write_text("[default]\naws_access_key_id = nobody\naws_secret_access_key = wrong\n")
    wrong = store.settings(gate.port, credentials_file=str(tmp_path / "wrong"))
    with pytest.raises(BucketError, match="InvalidAccessKeyId"):
        open_archive(ArchiveSettings.model_validate(wrong))
    assert len(gate.requests) == 1
    gate.choose_fault = lambda _: Fault.THROTTLED
    with pytest.raises(OutageError):
        open_archive(ArchiveSettings.model_validate(store.settings(gate.port)))


def test_store_without_conditional_writes_is_refused(store: ObjectStore, gate: S3Proxy) -> None:
    bucket = Bucket(ArchiveSettings.model_validate(store.settings(gate.port)))
    bucket.probe()
    gate.choose_fault = lambda _: Fault.OVERWRITES
    with pytest.raises(BucketError, match="ignores conditional writes"):
        bucket.probe()


@pytest.mark.long(but="mysql")
def test_store_outage_blocks_only_readers_of_archived_binlogs(
    pool: Pool, store: ObjectStore, gate: S3Proxy, flavor: Flavor
) -> None:
    archive = store.settings(gate.port, url=f"s3://binlogs/away-{flavor}")
    chain = with_history(pool, flavor, archive, semi_sync.OPTIONS[flavor])
    replica = chain.replica()
    chain.converge(replica)
    gate.choose_fault = lambda _: Fault.HANGS
    chain.node.stop()
    shutil.rmtree(chain.node.data / "log" / "archived")
    chain.node.start()
    semi_sync.wait_for_node(chain.source)
    chain.workload.blobs((250_000,))
    chain.workload.flush_logs()
    chain.converge(replica)

    gate.heal()
    gate.choose_fault = lambda _: Fault.FULL
    chain.workload.small(1)
    wait_health(chain.node, "cannot archive binlogs")
    late = pool.server(chain.source.binaries.release.name)
    replicate(late, chain.upstream)
    wait_health(chain.node, "read all of the archive")
    gate.heal()
    chain.converge(replica, late)
    wait_archived(chain.node)
    assert verify_archive(chain.node).returncode == 0


@pytest.mark.parametrize("where", ["oldest", "amid"])
@pytest.mark.long(but="oldest")
def test_archive_gap_purges_older_files_and_is_never_served(pool: Pool, store: ObjectStore, where: str) -> None:
    archive = store.settings(url=f"s3://binlogs/hole-{where}", interval="100ms")
    chain = with_history(pool, Flavor.MYSQL, archive)
    files, objects = names(chain.node), open_archive(ArchiveSettings.model_validate(archive))
    stored = list(objects_in(objects))
    ends = next(at for at, obj in enumerate(stored) if files[1] in (file.name for file in obj.files))
    for obj in stored[0 if where == "oldest" else ends : ends + 1]:  # where the third file begins
        objects.bucket.remove(object_name(objects.parts[-1].name, obj.first))
    replica = chain.replica(FilePosition(files[0]))
    wait_until(
        lambda: names(chain.node) == files[3:], 120, "a purge", interval=0.2, found=lambda: str(names(chain.node))
    )
    wait_until(lambda: (now := status(replica)) and now.broken, 60, "the replica to be refused")
    stopped = status(replica)
    assert stopped is not None
    assert "1236" in stopped.io_error
    assert stopped.source_file in files[:3]
    assert bool(archive_status(chain.node)["hole"]) == (where == "amid")
    ours, theirs = (dump(port, file_command(files[3]), CHECKSUMS) for port in (chain.node.port, chain.source.port))
    assert [len(one.payload) for one in ours.events] == [len(one.payload) for one in theirs.events]


def test_cluster_copy_reports_conflict_and_overwrites_nothing(pool: Pool, store: ObjectStore, gate: S3Proxy) -> None:
    archive = store.settings(gate.port, url="s3://binlogs/copied")
    chain = with_history(pool, Flavor.MYSQL, archive)
    own = dict(archive)
    copy = NodeProcess(
        chain.source, pool.directory / "copy", settings={"archive": own, "source": {"server_id": 800_000}}
    )
    chain.node.stop()
    shutil.copytree(chain.node.data, copy.data)
    chain.node.start()
    for _ in range(3):  # one entry each here, but a single entry in the copy
        chain.workload.small(1)
        chain.wait_node()
    wait_archived(chain.node)
    chain.node.stop()
    request_count = len(gate.requests)
    with copy:
        with chain.workload.in_background():
            wait_health(copy, "copied from this one")
        copy.stop()
        wait_health(copy.start(), "copied from this one")
        assert [one for one in gate.requests[request_count:] if one.method == "PUT" and "/probe/" not in one.path] == []
        copy.stop()
        own["url"] = "s3://binlogs/copy"
        old, new = (open_archive(ArchiveSettings.model_validate(archive)), Bucket(ArchiveSettings.model_validate(own)))
        for obj in objects_in(old):
            name = object_name(old.parts[-1].name, obj.first)
            new.create(name, old.bucket.read(name, obj.length))
        copy.start()
        for _ in range(3):
            chain.workload.small(1)
            wait_archived(copy)
        assert archive_status(copy)["trouble"] == ""
    assert verify_archive(chain.node).returncode == 0


@pytest.mark.long
def test_200_concurrent_dumps_fetch_each_object_once(pool: Pool, store: ObjectStore, gate: S3Proxy) -> None:
    archive = store.settings(gate.port, url="s3://binlogs/crowd")
    chain = with_history(pool, Flavor.MYSQL, archive)
    command = file_command(chain.source.binary_logs()[0])
    stored = objects_in(open_archive(ArchiveSettings.model_validate(archive)))
    lengths = {f"{obj.first:020d}": obj.length for obj in stored}
    request_count = len(gate.requests)

    def read(_: int) -> bytes:
        got = dump(chain.node.port, command, CHECKSUMS)
        assert got.end is not None
        assert got.end.payload[0] == 0xFE, got.end
        return hashlib.sha256(b"".join(one.payload for one in got.events)).digest()

    with ThreadPoolExecutor(200) as readers:
        assert len(set(readers.map(read, range(200)))) == 1
    whole = Counter(one.path[-20:] for one in gate.requests[request_count:] if lengths.get(one.path[-20:]) == one.size)
    # a header read fetches a smaller one whole
    big = [count for name, count in whole.items() if lengths[name] > 16 << 10]
    assert len(big) >= 4
    assert set(big) == {1}


def test_local_binlogs_are_kept_when_bucket_loses_objects(pool: Pool, store: ObjectStore) -> None:
    archive = store.settings(url="s3://binlogs/expired", interval="100ms")
    chain = with_history(pool, Flavor.MARIADB, archive)
    kept = names(chain.node)[-1]
    for write in (chain.workload.flush_logs, chain.workload.flush_logs, chain.workload.plain):
        write()
        chain.wait_node()
        wait_archived(chain.node)
    first, objects = names(chain.node)[0], open_archive(ArchiveSettings.model_validate(archive))
    for obj in list(objects_in(objects))[:-1]:
        objects.bucket.remove(object_name(objects.parts[-1].name, obj.first))
    wait_health(chain.node, "is missing from the archive: run FLUSH BINARY LOGS")
    wait_until(lambda: first not in names(chain.node), 120, "a purge", interval=0.2)
    assert kept in names(chain.node)


def test_recoverable_time_stays_before_unarchived_commits(pool: Pool, store: ObjectStore, gate: S3Proxy) -> None:
    chain = Chain.start(pool, Flavor.MARIADB, settings={"archive": store.settings(gate.port, url="s3://binlogs/late")})
    chain.wait_node()
    wait_archived(chain.node)
    before = archive_status(chain.node)["parcels"]
    chain.node.command("POST", "/v1/source/stop")
    wait_until(lambda: archive_status(chain.node)["parcels"] != before, 60, "the order to be stored")
    wait_until(lambda: "'state': 'stopped'" in str(chain.node.status()["source"]), 60, "it to be carried out")
    gate.choose_fault = lambda _: Fault.FULL
    chain.workload.small(1)
    committed = time.time()
    time.sleep(2)  # event timestamps have one-second resolution
    chain.node.command("POST", "/v1/source/start")
    chain.wait_node()
    wait_until(lambda: "'lag_seconds': 0.0," in str(chain.node.status()["source"]), 60, "the node to be level")
    time.sleep(3)  # time for `recoverable` to advance, which it must not
    until = archive_status(chain.node)["recoverable"]
    assert isinstance(until, float)
    assert committed - 30 < until < committed
    gate.heal()
    wait_archived(chain.node)


def test_hung_store_and_invalid_endpoint_are_reported(pool: Pool, tmp_path: Path) -> None:
    (directory := tmp_path / "shared").mkdir()
    archive: dict[str, object] = {"url": f"file://{directory}", "interval": "200ms"}
    chain = Chain.start(pool, Flavor.MARIADB, settings={"archive": archive})
    wait_archived(chain.node)
    chain.node.stop()
    (newest := max(directory.glob("*/0*"))).unlink()
    os.mkfifo(newest)  # open() blocks forever, as on a mount whose server is down
    wait_health(chain.node.start(), "is not responding")
    chain.node.stop()
    archive |= {
        "url": "s3://binlogs/typo",
        "endpoint": "http://127.0.0.1:port",
        "credentials_file": str(directory / "c"),
    }
    (directory / "c").write_text("[default]\naws_access_key_id = a\naws_secret_access_key = b\n")
    wait_health(chain.node.start(), "archive.endpoint is not a valid URL")


@pytest.mark.parametrize("way", ["copy", "snapshot"])
@pytest.mark.long
def test_rebuilt_node_lists_all_binlogs_during_store_outage(
    pool: Pool, store: ObjectStore, gate: S3Proxy, way: str
) -> None:
    """A log with only one segment left is transferred as a snapshot, without copying segment files."""
    workload = Workload(pool.server(SOURCE[Flavor.MARIADB])).create()
    workload.source.sql("CREATE TABLE w.noise (id SERIAL, data MEDIUMBLOB)")
    archive = store.settings(gate.port, url=f"s3://binlogs/joined-{way}")
    storage = (
        TINY_STORAGE if way == "copy" else {**TINY_STORAGE, "segment_bytes": "1MiB", "retention": {"max_age": "1s"}}
    )
    cluster = pool.cluster(workload.source, 3, {"archive": archive, "storage": storage})
    for _ in range(6):
        workload.source.sql(f"INSERT INTO w.noise (data) VALUES (0x{os.urandom(250_000).hex()})")
        workload.flush_logs()
    for node in cluster.nodes:
        Chain(pool, workload, node).wait_node()
        wait_archived(node)
        wait_purged_locally(node)
    new = cluster.followers(cluster.wait_leader())[0]
    gate.choose_fault = lambda _: Fault.THROTTLED
    new.kill()
    new.data.rename(new.directory / "lost")
    chain, files = Chain(pool, workload, new.start()), workload.source.binary_logs()

    def listed() -> list[str]:
        with closing(connect(new.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)) as client:
            cursor = client.cursor()
            cursor.execute("SHOW BINARY LOGS")
            return [row[0] for row in cursor.fetchall()]

    chain.wait_node()
    wait_until(lambda: listed() == files, 60, "all files to be listed", interval=0.2, found=lambda: str(listed()))
    gate.heal()
    assert_files_equal(chain)


@pytest.mark.long
def test_cold_objects_do_not_stop_a_restore_from_a_newer_backup(
    pool: Pool, store: ObjectStore, gate: S3Proxy, flavor: Flavor
) -> None:
    archive = store.settings(gate.port, url=f"s3://binlogs/cold-{flavor}")
    chain = Chain.start(pool, flavor, settings={"archive": archive})
    backup = chain.replica()

    def write(count: int) -> None:
        for _ in range(count):
            chain.workload.small(1)
            chain.wait_node()
            wait_archived(chain.node)

    write(1)
    chain.workload.flush_logs()
    write(1)
    objects = open_archive(ArchiveSettings.model_validate(archive))
    warm = [obj.first for obj in objects_in(objects)]
    write(6)
    # The oldest object is cold, and so are most of those in the second file, where the server's search goes first.
    cold = [object_name(objects.parts[-1].name, one.first) for one in objects_in(objects) if one.first not in warm[1:]]
    chain.workload.flush_logs()
    chain.converge(backup)
    backup.sql("STOP REPLICA", "RESET REPLICA ALL")
    write(1)
    chain.node.stop()
    gate.cold = {f"/binlogs/cold-{flavor}/{name}" for name in cold}

    log = pool.directory / "restore.log"
    with restoring(chain.node, log) as port:
        replicate(backup, Upstream(port))
        wait_applied(backup, executed_gtids(chain.source))
    assert f"{archive['url']}/{cold[0]} is in cold storage" in log.read_text()
    verified = verify_archive(chain.node)
    assert (verified.returncode, f"not checked: {len(cold)}." in verified.stdout) == (0, True), verified
