"""``kingbus binlogs undo`` of mistakes that the node has purged, and that only its archive has."""

import shutil
import time

import pytest
from support.jobs.archives import wait_archived
from support.jobs.undo_site import UndoSite
from unit.cli.runner import kingbus

from kingbus_node.demo.waiting import wait_until

TABLE = "CREATE TABLE t (id INT PRIMARY KEY, n INT, b LONGBLOB); INSERT INTO t (id, n) VALUES (1, 1), (2, 2), (3, 3)"


class ArchivedSite(UndoSite):
    @property
    def config(self):
        return f"--config={self.node.directory}/kingbus.yaml"

    def ask_node(self, *words):
        result = kingbus(*words, f"--admin=http://127.0.0.1:{self.node.admin_port}")
        assert result.exit_code == 0, result.output

    def files(self):
        return [file["name"] for file in self.node.request("GET", "/v1/binlogs")[1]]

    def archive(self):
        """Start a new file, and return the objects that have all earlier ones."""
        self.rotate()
        wait_until(lambda: self.end()[0] in self.files(), 90, "the new file")
        wait_archived(self.node)
        return {path for path in (self.directory / "bucket").glob("*/0*") if path.is_file()}

    def purge(self):
        self.archive()
        self.ask_node("binlogs", "purge", "--yes", "--to", self.end()[0])
        wait_until(lambda: len(self.files()) == 1, 60, "the purge")


@pytest.fixture(scope="module", params=["mysql-8.4", pytest.param("mariadb-10.11", marks=pytest.mark.long)])
def started(module_pool, request):
    source = module_pool.server(request.param)
    (source.directory / "bucket").mkdir()
    node = module_pool.node(source, {"archive": {"url": f"file://{source.directory}/bucket", "interval": "100ms"}})
    return ArchivedSite(source, node, source.directory)


@pytest.fixture
def site(started):
    started.emptied().run(TABLE)
    return started


def test_purged_transactions_are_undone_once_by_gtid_and_by_position(site):
    site.run("UPDATE t SET b = REPEAT('x', 5 << 20) WHERE id = 2")
    site.ask_node("source", "stop")  # so that several transactions share a log entry
    site.run("UPDATE t SET n = 30 WHERE id = 3")
    before, place = site.rows(), "{}:{}".format(*site.end())
    _, *names = site.mistake("UPDATE t SET n = 10 WHERE id = 1; UPDATE t SET n = n + 1 WHERE id = 1; DELETE FROM t")
    site.ask_node("source", "start")
    site.purge()
    names += site.mistake("INSERT INTO t (id) VALUES (4)")
    assert site.undo(place, *names, site.config)["rows"] == 6
    assert site.rows() == before
    for _ in ("the node has the undo", "the archive has it"):
        with site.unchanged():
            assert site.undo(place, *names, site.config)["rows_undone_before"] == 6
        site.purge()


def test_search_finds_each_transaction_once_in_the_archive_and_on_the_node(site):
    site.run("RENAME TABLE t TO searched")
    before, since, update = site.rows(), time.time(), "UPDATE searched SET n = n + 1"
    site.run(f"{update}; {update}")
    site.purge()
    site.run(update)
    site.archive()
    result = site.undo("--table=d.searched", "--type=update", f"--time=@{since:.6f}", site.config)
    assert (result["transactions"], result["rows"], site.rows()) == (3, 9, before)


def test_only_the_clusters_own_archive_is_read_and_only_if_needed(site, tmp_path):
    purged, (file, end) = site.mistake("DELETE FROM t WHERE id = 1"), site.end()
    site.purge()
    (own,) = {path.parent for path in site.archive()}
    shutil.copytree(own, tmp_path / "bucket" / ("0" * 16))
    (tmp_path / "other.yaml").write_text(f"archive: {{url: 'file://{tmp_path}/bucket'}}")
    other = f"--config={tmp_path}/other.yaml"
    with site.unchanged():
        assert "give --config" in site.undo(*purged, code=3)["stderr"]
        assert f"expected an archive {own.name}" in site.undo(*purged, other, code=3)["stderr"]
        for offset in (4, end - 1, end):
            assert site.undo(f"{file}:{offset}", site.config, code=3)["reason"] == "not_in_binlog"
    assert site.undo(*site.mistake("DELETE FROM t"), other)["rows"] == 2


def test_archived_ddl_and_missing_objects_refuse_the_undo(site, tmp_path):
    names = site.mistake("DELETE FROM t WHERE id = 1")
    earlier = site.archive()
    site.run("TRUNCATE t")
    hiding = site.archive() - earlier
    site.purge()
    with site.unchanged():
        assert site.undo(*names, site.config, code=3)["reason"] == "table_changed"
    shutil.copytree(site.directory / "bucket", tmp_path / "bucket")
    (tmp_path / "copy.yaml").write_text(f"archive: {{url: 'file://{tmp_path}/bucket'}}")
    for lost, problem in ((hiding, "no object holds"), (site.archive() - earlier, "the archive ends before")):
        for path in lost:
            (tmp_path / path.relative_to(site.directory)).unlink(missing_ok=True)
        with site.unchanged():
            assert problem in site.undo(*names, f"--config={tmp_path}/copy.yaml", code=3)["stderr"]


@pytest.mark.long
def test_spare_server_takes_a_purged_statement_back(site, pool, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(site.source.binaries.binlog.parent), prepend=":")
    (tmp_path / "my.cnf").write_text("[client]\nuser=root\n")
    source = f"--from=127.0.0.1:{site.source.port}", f"--defaults-file={tmp_path}/my.cnf"
    backup = kingbus("backup", "create", *source, site.config, f"--admin=127.0.0.1:{site.node.admin_port}")
    assert backup.exit_code == 0, backup.output
    before, names = site.rows(), site.mistake("SET binlog_format = STATEMENT; UPDATE t SET n = 0")
    site.purge()
    site.undo(*names, f"--spare=127.0.0.1:{pool.server(site.release).port}", site.config)
    assert site.rows() == before
