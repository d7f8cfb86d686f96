"""A backup just after the set-up waits for the first upload, and one with a wrong archive.url does not."""

import pytest
from support.jobs.archives import archive_status
from support.nodes.processes import NodeProcess
from support.servers.backup_accounts import create_backup_account
from unit.cli.runner import kingbus

from kingbus_node.cli.progress import Progress
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.recovery.backup import first_upload

WAITING = "Waiting for the first upload"


@pytest.fixture(scope="module")
def source(module_pool):
    server = module_pool.server("mariadb-10.11")
    create_backup_account(server)
    return server


@pytest.fixture
def settings(tmp_path):
    (tmp_path / "bucket").mkdir()
    return {"archive": {"url": f"file://{tmp_path}/bucket", "interval": "1h"}}


@pytest.fixture
def backup(source, tmp_path):
    """Return a function that runs a backup command for the source, with the kingbus.yaml of a directory."""
    (tmp_path / "my.cnf").write_text("[client]\nuser=backup\n")
    server = f"--from=127.0.0.1:{source.port}", f"--defaults-file={tmp_path}/my.cnf"
    return lambda directory, *words: kingbus("backup", *words, *server, f"--config={directory}/kingbus.yaml")


def when_waiting(monkeypatch, action):
    """Call `action` when a command says that it waits."""
    show = Progress.note

    def note(self, text):
        show(self, text)
        if WAITING in str(text):
            action()

    monkeypatch.setattr(Progress, "note", note)


def admin(node):
    return f"--admin=127.0.0.1:{node.admin_port}"


@pytest.mark.long(but="always")
@pytest.mark.parametrize("options", [[], ["--if-older-than=1d"]], ids=["always", "if-due"])
def test_backup_waits_for_the_first_upload(pool, source, settings, backup, monkeypatch, options):
    node = NodeProcess(source, pool.directory / "node", settings=settings)
    node.standalone = False  # so it uploads nothing before `init`
    pool.own(node)
    node.start(ready=False)
    monkeypatch.setattr(first_upload, "_UNCONFIRMED_WAIT", 0)
    when_waiting(monkeypatch, lambda: node.request("POST", "/v1/init", {"voters": 1}))
    result = backup(node.directory, "create", admin(node), *options)
    assert (result.exit_code, WAITING in result.stderr) == (0, True), result.output
    assert "Created backup" in result.stdout


def test_scheduled_backup_waits_while_the_archive_has_only_metadata(pool, source, settings, backup, monkeypatch):
    source.stop()
    try:
        node = pool.node(source, settings, ready=False)
        wait_until(lambda: archive_status(node).get("parcels"), 60, "an object without binlogs")
        when_waiting(monkeypatch, source.start)
        result = backup(node.directory, "scheduled", "--keep=1")
    finally:
        source.start()
    assert (result.exit_code, WAITING in result.stderr) == (0, True), result.output
    assert "Backups kept: 1" in result.stdout


@pytest.mark.parametrize(
    ("uploads_to", "advice"),
    [("bucket", "Check the prefix in archive.url"), ("missing", "cannot upload")],
    ids=["wrong-prefix", "failing-store"],
)
def test_backup_fails_at_once_if_no_upload_is_coming(pool, source, backup, tmp_path, uploads_to, advice):
    for name in ("bucket", "wrong"):
        (tmp_path / name).mkdir()
    (tmp_path / "kingbus.yaml").write_text(f"archive: {{url: 'file://{tmp_path}/wrong'}}")
    node = pool.node(source, {"archive": {"url": f"file://{tmp_path}/{uploads_to}"}})
    wait_until(lambda: any(map(archive_status(node).get, ("parcels", "trouble"))), 60, "an attempt to upload")
    result = backup(tmp_path, "create", admin(node))
    assert (result.exit_code, advice in result.stderr, WAITING in result.stderr) == (1, True, False), result.output


def test_wrong_prefix_is_reported_without_a_cluster(backup, tmp_path, monkeypatch):
    monkeypatch.setattr(first_upload, "_UNCONFIRMED_WAIT", 0.1)
    (tmp_path / "kingbus.yaml").write_text(f"archive: {{url: 'file://{tmp_path}'}}")
    result = backup(tmp_path, "create")
    assert result.exit_code == 1, result.output
    assert "check the prefix in archive.url" in result.stderr
