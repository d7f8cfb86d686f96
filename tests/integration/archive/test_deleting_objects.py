"""``backup prune`` and ``backup delete`` on real S3 servers: batches, versioning and Object Lock."""

import json
import re
from contextlib import closing

import pytest
from support.object_stores.minio import Minio
from support.object_stores.s3_admin import create_versioned_bucket, signed_request
from support.object_stores.s3_proxy import Fault, S3Proxy
from unit.backup.pruning import cluster as cluster
from unit.backup.pruning import make as make
from unit.backup.pruning import prune

from kingbus_node.api.binlogs import ArchiveStatus
from kingbus_node.archive.bucket import Bucket, BucketError
from kingbus_node.config.schema import ArchiveSettings


@pytest.fixture(scope="module")
def minio(module_directory):
    server = Minio(module_directory("minio")).start()
    yield server
    server.stop()


@pytest.fixture
def uploaded(make, cluster):
    """Return a function that puts an archive with three backups into a bucket. Pruning can delete five objects."""

    def upload(section):
        archive, bucket = make(), Bucket(ArchiveSettings.model_validate(section))
        backups = [*map(archive.add, (1, 7, 11))]
        for path in archive.bucket.glob("*/*"):
            bucket.create(str(path.relative_to(archive.bucket)), path.read_bytes())
        archive.config.write_text(json.dumps({"archive": section}))
        cluster.archive = ArchiveStatus(section["url"])
        return archive, backups

    return upload


def versioned(server, *, is_locked):
    section = server.settings(url=f"s3://{'locked' if is_locked else 'versioned'}/orders")
    create_versioned_bucket(settings := ArchiveSettings.model_validate(section), is_locked=is_locked)
    return section, settings


def test_objects_are_deleted_in_batches_that_stop_at_a_failure(store, uploaded):
    with closing(S3Proxy(store.port)) as proxy:

        def deletions():
            return sum(request.method in ("POST", "DELETE") for request in proxy.requests)

        archive, _ = uploaded(section := store.settings(proxy.port))
        assert (prune(archive)["objects"], deletions()) == (5, 3)  # the manifest, its parts, and the binlogs

        bucket, names = Bucket(ArchiveSettings.model_validate(section)), [f"x/{n:04}" for n in range(2001)]
        for name in names[::1000]:
            bucket.create(name, b"x")
        faults = iter([Fault.NONE, Fault.COLD])
        proxy.choose_fault = lambda _: next(faults, Fault.NONE)
        with pytest.raises(BucketError):
            bucket.remove_all(names)
        assert [name for name, _ in bucket.names("x")] == ["1000", "2000"]
        assert (bucket.remove_all(names[1000:]), deletions(), [*bucket.names("x")]) == (1001, 3 + 3, [])


@pytest.mark.parametrize("is_locked", [False, True])
def test_versioned_bucket_keeps_what_was_deleted(minio, uploaded, is_locked):
    section, settings = versioned(minio, is_locked=is_locked)
    archive, backups = uploaded(section)
    stored = signed_request(settings, "GET", "?versions=").count("<Version>")
    assert prune(archive)["objects"] == 5
    assert archive.run("backup", "delete", backups[-1], "--yes").exit_code == 0
    assert (archive.states(), archive.run("archive", "verify").exit_code) == (["usable"], 0)
    assert prune(archive)["objects"] == 0

    listing = signed_request(settings, "GET", "?versions=")
    assert listing.count("<Version>") == stored
    for key, version in re.findall(r"<DeleteMarker>.*?<Key>(.*?)<.*?<VersionId>(.*?)<", listing):
        signed_request(settings, "DELETE", f"/{key}?versionId={version}")
    assert (archive.states(), archive.run("archive", "verify").exit_code) == (["usable"] * 3, 0)


def test_versioned_bucket_on_seaweedfs_is_refused(store, uploaded):
    archive, backups = uploaded(versioned(store, is_locked=False)[0])
    for words in (("prune", "--keep=1", "--binlogs"), ("delete", backups[0], "--yes")):
        result = archive.run("backup", *words)
        assert (result.exit_code, result.stdout) == (1, "")
        assert "without versioning" in result.stderr


def test_locked_object_in_a_batch_is_named_and_is_no_outage(store):
    bucket = Bucket(versioned(store, is_locked=True)[1])  # SeaweedFS refuses even a delete marker
    for name in (names := ["x/1", "x/2"]):
        bucket.create(name, b"x")
    with pytest.raises(BucketError, match=r"x/1: AccessDenied.* whether the object is locked") as refusal:
        bucket.remove_all(names)
    assert refusal.type is BucketError
