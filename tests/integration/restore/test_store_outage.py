"""A backup, a load and a replay outlast an outage of the object store, and can be interrupted during one. Cold
objects stop them before they change a server.
"""

import re
import threading
import time
from unittest import mock

import pytest
from click.testing import CliRunner
from support.commands import KINGBUS
from support.jobs.restoring_into import ArchivedSource, Watcher, reason, user_tables
from support.object_stores.cold_storage import cold as cold

from kingbus_node.archive import patient_bucket
from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.store_errors import OutageError
from kingbus_node.cli.app import main
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession

TICKS = 8


@pytest.fixture(scope="module")
def shop(module_pool):
    shop = ArchivedSource(module_pool, "mariadb-10.11")
    shop.source.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)")
    shop.archive()
    shop.backup, shop.server = shop.back_up(), module_pool.server(shop.release)
    for _ in range(3):
        shop.source.sql("INSERT INTO shop.orders VALUES ()")
        shop.archive()
    return shop


@pytest.fixture(autouse=True)
def _only_long_jobs_wait(monkeypatch):
    monkeypatch.setattr(patient_bucket, "RETRY_TIMEOUT", 0)
    monkeypatch.setattr(patient_bucket, "_FIRST_PAUSE", 0.01)
    monkeypatch.setattr(patient_bucket, "_LONGEST_PAUSE", 0.05)


def failing(method, is_down):
    """Fail the requests for which `is_down`, given the object's name, is true."""
    real = getattr(Bucket, method)

    def request(bucket, name, *arguments):
        if is_down(name):
            raise OutageError("the store is down")
        return real(bucket, name, *arguments)

    return mock.patch.object(Bucket, method, request)


def test_interruption_ends_the_wait_of_a_load(shop):
    has_failed = threading.Event()

    def is_down(name):
        if name.endswith(f"{shop.backup}.00000000"):
            has_failed.set()
        return has_failed.is_set()

    def check_interrupt(_observer, seconds=0.0):
        time.sleep(seconds)
        if has_failed.is_set():
            raise OperationError("interrupted", Reason.INTERRUPTED)

    server = shop.pool.server(shop.release)
    with failing("read", is_down), mock.patch.object(Watcher, "check_interrupt", check_interrupt):
        assert reason(shop.restore, server, backup=shop.backup) is Reason.INTERRUPTED


def test_load_and_replay_wait_with_a_live_session(shop, caplog):
    """Each outage lasts until the session has been kept alive several times."""
    steps, began = [""], {}

    def on_progress(what, *_):
        if what == "Comparing":
            steps.append("replay")
            for path in shop.directory.glob("*/log/log/archived/*.*"):  # as when the binlogs exceed the cache
                if path.is_file():
                    path.unlink()

    def is_down(name):
        step = "load" if name.endswith(f"{shop.backup}.00000000") else steps[-1]
        return bool(step) and alive.call_count < began.setdefault(step, alive.call_count) + TICKS

    with (
        mock.patch.object(DbaSession, "keep_alive", autospec=True, side_effect=DbaSession.keep_alive) as alive,
        failing("read", is_down),
    ):
        shop.restore(shop.server, backup=shop.backup, on_progress=on_progress)
    assert set(began) == {"load", "replay"}
    assert "the store is down. Trying again for 900 s" in caplog.text
    assert user_tables(shop.server) == user_tables(shop.source)


def test_cold_parts_and_binlogs_are_printed_in_one_run_that_changes_nothing(shop, cold):
    bucket = shop.directory / "bucket"
    binlogs = sorted(bucket.glob("*/000*"))
    cold.update(str(path.relative_to(bucket)) for path in (*binlogs[-3:-1], *bucket.glob("backup-parts/*")))
    needed = sorted(f"file://{bucket}/{name}" for name in cold if shop.backup in name or "backup" not in name)
    server = shop.pool.server(shop.release)
    databases = server.sql("SHOW DATABASES")
    words = shop.command(server, "--backup", shop.backup)[len(KINGBUS) :]
    for options in ([], ["--dry-run"], ["--table", "shop.orders"]):
        refused = CliRunner().invoke(main, [*words, *options], env=shop.environment)
        assert (refused.exit_code, re.findall("(?m)^Cold: (.*)", refused.stderr)) == (1, needed), refused.output
    assert server.sql("SHOW DATABASES") == databases


def test_upload_of_a_backup_waits(shop):
    failures = iter([True] * 5)
    files = ["--config", str(shop.config), "--defaults-file", str(shop.login)]
    with failing("create", lambda _: next(failures, False)):
        done = CliRunner().invoke(main, ["backup", "create", "--from", f"127.0.0.1:{shop.source.port}", *files])
    assert (done.exit_code, [*failures]) == (0, []), done.output
