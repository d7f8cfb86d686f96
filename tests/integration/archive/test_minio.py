"""The archive on MinIO with TLS from a private CA: settings, error messages, and a cluster's life from start to loss.

Every client here has a loopback endpoint and a credentials file.
"""

import os
import shutil

import pytest
from click.testing import CliRunner
from support.jobs.archives import (
    archive_status,
    restoring,
    verify_archive,
    wait_applied,
    wait_archived,
    wait_purged_locally,
)
from support.object_stores.minio import Minio, make_certificates
from support.testbeds.chain import Chain

from kingbus_node.archive.bucket import Bucket, BucketError
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.app import main
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate
from kingbus_node.demo.waiting import wait_until

REGION = "eu-west-1"
CLOSED_PORT = ReservedPort()
STOPPED = f"https://127.0.0.1:{CLOSED_PORT.number}"


@pytest.fixture(scope="module")
def minio(module_directory):
    server = Minio(module_directory("minio"), REGION).start()
    yield server
    server.stop()


@pytest.fixture(autouse=True)
def no_aws_variables(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)


def bucket(minio, **changes):
    return Bucket(ArchiveSettings.model_validate(minio.settings(**changes)))


def credentials(directory, key, secret):
    (directory / "wrong").write_text(f"[default]\naws_access_key_id = {key}\naws_secret_access_key = {secret}\n")
    return {"credentials_file": directory / "wrong"}


MISTAKES = {
    "bucket": (lambda *_: {"url": "s3://binlgos/orders"}, "NoSuchBucket: .* correct archive.url"),
    "key": (lambda _, tmp: credentials(tmp, "other", "x"), "InvalidAccessKeyId: .* archive.credentials_file"),
    "secret": (lambda _, tmp: credentials(tmp, "kingbus", "x"), "SignatureDoesNotMatch: .* archive.credentials_file"),
    "region": (lambda *_: {"region": "us-west-2"}, f"expecting '{REGION}'. Set archive.region"),
    "no-ca": (lambda *_: {"tls": {}}, "signed by an unknown CA. Set archive.tls.ca"),
    "other-ca": (lambda _, tmp: {"tls": {"ca": make_certificates(tmp / "ca")}}, "Set archive.tls.ca to the right CA"),
    "host": (lambda minio, _: {"endpoint": f"https://localhost:{minio.port}"}, "is for another host name"),
    "scheme": (lambda minio, _: {"endpoint": f"http://127.0.0.1:{minio.port}"}, "expects TLS. [Uu]se https://"),
    "stopped": (lambda *_: {"endpoint": STOPPED}, f"connection to {STOPPED} failed: Connection refused"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_store_error_is_one_line_with_its_cause(minio, tmp_path, mistake):
    changes, cause = MISTAKES[mistake]
    wrong = bucket(minio, **changes(minio, tmp_path))
    for request in (wrong.probe, wrong.directories, lambda: wrong.read("a/1", 1), lambda: wrong.list_indexes("a", 0)):
        with pytest.raises(BucketError, match=cause) as refusal:
            request()
        assert "\n" not in str(refusal.value)
        assert len(str(refusal.value)) < 300


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        (lambda _: {"endpoint": "http://127.0.0.1:port"}, "archive.endpoint is not a valid URL"),
        (lambda _: {"endpoint": "http://127.0.0.1:99999"}, "archive.endpoint is not a valid URL"),
        (lambda minio: {"tls": {"ca": minio.credentials}}, "archive.tls.ca .* expected CA certificates in PEM format"),
    ],
)
def test_unusable_settings_are_refused_before_any_request(minio, changes, cause):
    with pytest.raises(BucketError, match=cause):
        bucket(minio, **changes(minio))


def test_missing_credentials_file_is_named_in_error(minio, tmp_path):
    path = shutil.copy(minio.credentials, tmp_path / "credentials")
    client = bucket(minio, credentials_file=path)
    path.unlink()
    with pytest.raises(BucketError, match=f"orders: archive.credentials_file {path} cannot be read: No such file"):
        client.probe()


def test_a_changed_ca_file_is_reloaded(minio, tmp_path):
    ca = make_certificates(tmp_path / "ca")
    client = bucket(minio, tls={"ca": ca})
    with pytest.raises(BucketError, match="TLS certificate"):
        client.probe()
    ca.write_text(ca.read_text() + minio.ca.read_text(), "utf-16")
    client.probe()


@pytest.mark.parametrize(
    ("region", "environment"),
    [
        (REGION, {"AWS_REGION": "us-west-2", "AWS_DEFAULT_REGION": "us-west-2"}),
        (None, {"AWS_REGION": REGION, "AWS_DEFAULT_REGION": "us-west-2"}),
        (None, {"AWS_REGION": "", "AWS_DEFAULT_REGION": REGION}),
    ],
)
def test_region_comes_from_config_then_environment(minio, monkeypatch, region, environment):
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    bucket(minio, region=region).probe()


@pytest.mark.parametrize("variable", ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])
def test_endpoint_comes_from_config_then_environment(minio, monkeypatch, variable):
    monkeypatch.setenv("AWS_ENDPOINT_URL", STOPPED)
    monkeypatch.setenv(variable, STOPPED)
    bucket(minio).probe()
    monkeypatch.setenv(variable, minio.endpoint)
    bucket(minio, endpoint=None).probe()


def test_the_credentials_file_wins_over_the_environment(minio, monkeypatch):
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        monkeypatch.setenv(name, "wrong")
    bucket(minio).probe()


def run(node, *arguments, code=0):
    """Return the output of a command, with single spaces."""
    done = CliRunner().invoke(main, [*arguments, "--admin", f"http://127.0.0.1:{node.admin_port}"])
    assert done.exit_code == code, done.output
    return " ".join(done.output.split())


def wait_status(node, words):
    def status():
        return str(node.status())

    wait_until(lambda: words in status(), 90, words, interval=0.2, found=status)


def start_empty(node):
    node.kill()
    shutil.rmtree(node.data / "log")
    node.standalone = False
    node.start(ready=False)


@pytest.mark.timeout(900)
@pytest.mark.long
def test_archive_free_disk_outage_purge_restore_and_recovery(pool, minio):
    settings = {"archive": minio.settings(url="s3://binlogs/life"), "storage": {"segment_bytes": "64KiB"}}
    chain = Chain.start(pool, Flavor.MYSQL, settings=settings)
    node, source = chain.node, chain.source
    for _ in range(4):
        chain.workload.blobs((100_000,))
        chain.workload.flush_logs()
        chain.wait_node()
        wait_archived(node)
    names, (_, local) = source.binary_logs(), node.request("GET", "/v1/binlogs")

    # The archive reaches back to the first file.
    wait_until(lambda: archive_status(node)["earliest"], 60, "the oldest file to be known")
    assert (archive_status(node)["earliest_file"], archive_status(node)["earliest"]) == (
        names[0],
        local[0]["first_time"],
    )
    assert f"ago ({names[0]}) Recoverable up to" in run(node, "archive", "status")

    # Freeing disk space keeps every file, with its times and GTIDs, also for a node that has not seen them.
    free = ("binlogs", "purge", "--to", names[-1], "--keep-archived")
    assert "on the leader" in run(node, *free, "--dry-run")
    assert not node.request("GET", "/v1/binlogs")[1][0]["archived"]
    assert "Still served all files" in run(node, *free)
    wait_purged_locally(node)
    assert "Freed nothing" in run(node, *free)
    node.stop()
    node.start()

    def listed():
        return [{**file, "archived": False} for file in node.request("GET", "/v1/binlogs")[1]]

    wait_until(lambda: listed() == local, 60, "times and GTIDs", interval=0.2, found=lambda: f"{listed()} != {local}")
    assert f"archive {local[1]['gtids']}" in run(node, "binlogs", "list")

    # Status recovers with the store, although the reader that failed has left.
    minio.stop()
    try:
        chain.workload.small(1)
        assert "Connection refused" in run(node, "binlogs", "events", names[0], code=1)
        assert "nothing was deleted: cannot read" in run(node, "binlogs", "purge", "--to", names[1], code=1)
        wait_status(node, "read all of the archive")
        wait_status(node, "cannot archive binlogs")
    finally:
        minio.start()
    wait_status(node, "'state': 'healthy'")
    assert "Format_desc" in run(node, "binlogs", "events", names[0], "--limit", "1")

    # A plain purge says what it stops serving. A restore still reads it.
    purge, files = ("binlogs", "purge", "--to", names[2]), f"{names[0]} to {names[1]}, permanently"
    assert f"Stops serving {files}" in run(node, *purge, "--dry-run")
    assert f"No longer served {files}" in (output := run(node, *purge))
    assert "--keep-archived" in output
    chain.wait_node()
    wait_archived(node)
    restored = pool.server("mysql-8.4")
    with restoring(node, pool.directory / "restore.log") as port:
        replicate(restored, Upstream(port))
        wait_applied(restored, executed_gtids(source))
    restored.kill()

    # An empty node points to the archive, and a plain init warns.
    start_empty(node)
    wait_status(node, "already holds binlogs: add this node from a member of its cluster, or run `kingbus init --from")
    output = run(node, "init", "--from-archive")
    assert "claiming the archive" in output
    chain.wait_node()
    wait_archived(node)
    assert "no problems" in verify_archive(node).stdout
    assert "second archive" not in node.log.read_text()
    start_empty(node)
    assert "Warning s3://binlogs/life already holds binlogs" in run(node, "init")
    wait_until(lambda: "starting a second archive" in node.log.read_text(), 60, "a warning in the log")
