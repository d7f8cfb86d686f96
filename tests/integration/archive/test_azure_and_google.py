"""``az://`` on Azurite, and ``gs://`` on a stand-in. Every client has a loopback endpoint and a credentials file."""

import os
import traceback

import pytest
from support.jobs.archives import TINY_STORAGE, verify_archive, wait_purged_locally
from support.object_stores.azurite import ACCOUNT, KEY, Azurite, signature
from support.object_stores.gcs_stand_in import GcsStandIn, key_file, new_key
from support.testbeds.chain import Chain

from kingbus_node.archive import bucket as bucket_module
from kingbus_node.archive.bucket import Bucket, BucketError, ColdObjectError, NoObjectError
from kingbus_node.archive.store_errors import error_code
from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import ArchiveSettings


@pytest.fixture(scope="module")
def azurite(module_directory):
    server = Azurite(module_directory("azurite")).start()
    yield server
    server.stop()


@pytest.fixture
def google(tmp_path):
    server = GcsStandIn(tmp_path)
    yield server
    server.stop()


@pytest.fixture(autouse=True)
def no_cloud_variables(monkeypatch):
    for name in [name for name in os.environ if name.startswith(("AZURE_", "GOOGLE_"))]:
        monkeypatch.delenv(name)


def open_bucket(settings):
    assert settings["endpoint"].startswith("http://127.0.0.1:")
    assert settings["credentials_file"]
    return Bucket(ArchiveSettings.model_validate(settings))


@pytest.fixture(params=["azure-key", "azure-signature", "google"])
def bucket(request):
    """An empty prefix in each store."""
    if request.param == "google":
        return open_bucket(request.getfixturevalue("google").settings())
    azurite, url = request.getfixturevalue("azurite"), f"az://binlogs/{os.urandom(4).hex()}/orders"
    credentials = [] if request.param == "azure-key" else [with_signature("rwdlc")]
    return open_bucket(azurite.settings(*credentials, url=url))


def with_signature(permissions):
    return f"AccountName={ACCOUNT};SharedAccessSignature={signature(permissions)}"


def requests_of(bucket):
    reads = (lambda: bucket.read("a/1", 1), lambda: bucket.list_indexes("a", 0), lambda: [*bucket.names("a")])
    return (bucket.probe, bucket.directories, lambda: bucket.remove("a/1"), *reads)


def refusal(request):
    """Return the error of a request, after checking that it is one line without a secret."""
    with pytest.raises(BucketError) as refused:
        request()
    assert type(refused.value) is BucketError
    assert "\n" not in str(refused.value)
    assert "RequestId" not in str(refused.value), "a repeated error must have the same text"
    assert not any(secret in "".join(traceback.format_exception(refused.value)) for secret in ("sig=", KEY))
    return refused.value


def test_object_is_created_once_and_read_by_range(bucket):
    bucket.probe()
    assert (bucket.create("a/x", b"first"), bucket.create("a/x", b"second")) == (True, False)
    assert [bucket.read("a/x", end) for end in (2, 5, 1 << 24)] == [b"fi", b"first", b"first"]
    assert bucket.create("a/empty", b"")
    assert bucket.read("a/empty", 10) == b""
    with pytest.raises(NoObjectError):
        bucket.read("a/y", 1)


@pytest.mark.parametrize("bucket", ["azure-key", "google"], indirect=True)  # Azurite fails a delete with a signature
def test_object_is_removed_and_a_missing_one_is_no_error(bucket):
    bucket.probe()
    bucket.create("a/x", b"x")
    bucket.remove("a/x")
    bucket.remove("a/x")
    names = [f"a/{number}" for number in range(30)]
    for name in names:
        bucket.create(name, b"x")
    bucket.remove_all(names[:3])
    assert len([*bucket.names("a")]) == 27
    bucket.remove_all(names)
    assert [*bucket.names("a"), *bucket.names("probe")] == []


def test_listing_starts_after_its_offset(bucket, monkeypatch):
    monkeypatch.setattr(bucket_module, "PAGE", 4)
    for name in (*(f"a/{first:020d}" for first in range(10, 80, 10)), "a/note", f"ab/{15:020d}", "backups/x"):
        bucket.create(name, b"x")
    assert [bucket.list_indexes("a", after) for after in (0, 20, 45, 70)] == [
        [10, 20, 30, 40],
        [30, 40, 50, 60],
        [50, 60, 70],
        [],
    ]
    assert bucket.list_indexes("missing", 0) == []
    assert [name for name, _ in bucket.names("a", "no")] == ["note"]
    assert len([*bucket.names("a")]) == 8
    assert bucket.directories() == ["a", "ab"]


def test_blob_in_archive_tier_is_cold_and_is_not_overwritten(azurite):
    bucket, name = open_bucket(azurite.settings(url="az://binlogs/cold")), f"a/{7:020d}"
    bucket.create(name, b"old")
    azurite.set_tier(f"cold/{name}", "Archive")
    with pytest.raises(ColdObjectError) as cold:
        bucket.read(name, 3)
    assert (cold.value.first, cold.value.thaw_command) == (7, "az storage blob set-tier")
    assert (bucket.list_indexes("a", 0), bucket.create(name, b"new")) == ([7], False)
    azurite.set_tier(f"cold/{name}", "Hot")
    assert bucket.read(name, 3) == b"old"


def test_missing_container_or_bucket_is_not_a_missing_object(azurite, google):
    for settings in (azurite.settings(url="az://binlgos/orders"), google.settings(url="gs://binlgos/orders")):
        for request in requests_of(open_bucket(settings)):
            assert "correct archive.url" in str(refusal(request))


def test_wrong_key_is_refused_until_its_file_is_replaced(azurite, google, tmp_path):
    wrong_keys = f"AccountName={ACCOUNT};AccountKey=d3Jvbmc=", key_file(new_key())
    for settings, wrong in zip((azurite.settings(), google.settings()), wrong_keys, strict=True):
        file = tmp_path / "credentials"
        file.write_text(wrong)
        bucket = open_bucket({**settings, "credentials_file": file})
        for request in requests_of(bucket):
            assert "archive.credentials_file" in str(refusal(request))
        file.unlink()
        file.symlink_to(settings["credentials_file"])
        bucket.probe()
        file.unlink()


def test_denied_write_names_the_role(azurite, google):
    google.is_read_only = True
    for settings, code, role in (
        (azurite.settings(with_signature("rl")), "AuthorizationPermissionMismatch", "Storage Blob Data Contributor"),
        (google.settings(), "AccessDenied", "Storage Object User"),
    ):
        error = refusal(open_bucket(settings).probe)
        assert (error_code(error.__cause__), role in str(error)) == (code, True)


@pytest.mark.long
def test_node_uploads_to_azure_and_serves_a_replica_from_it(azurite, pool):
    settings = {"archive": azurite.settings(url="az://binlogs/served"), "storage": TINY_STORAGE}
    chain = Chain.start(pool, Flavor.MARIADB, settings=settings)
    for _ in range(3):
        chain.workload.everything()
        chain.workload.flush_logs()
    wait_purged_locally(chain.node)
    chain.converge(chain.replica())
    verified = verify_archive(chain.node)
    assert verified.returncode == 0, verified.stdout + verified.stderr
