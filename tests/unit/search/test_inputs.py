"""``kingbus binlogs search`` on archives and nodes whose binlogs have gaps, and its usage errors."""

import json
from contextlib import contextmanager

import pytest
from unit.cli.runner import kingbus
from unit.restore.histories import MINUTE, Source, archived

from kingbus_node.admin.binlog_search import _with_gaps
from kingbus_node.api.binlogs import Binlog
from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import NoResponseError, RefusedError
from kingbus_node.archive.bucket import Bucket, ColdObjectError
from kingbus_node.binlog.constants import BINLOG_MAGIC, Flavor
from kingbus_node.binlog.mariadb import MariadbState

SIX_OBJECTS = ["one", "store"] * 6


def search(*arguments):
    """Return the exit code, the sequence numbers of the matches, and the lines that name a gap."""
    result = kingbus("binlogs", "search", "-o", "json", *arguments)
    numbers = [int(change["gtid"].rpartition("-")[2]) for change in json.loads(result.stdout)]
    return result.exit_code, numbers, [line for line in result.stderr.splitlines() if line.startswith("Gap: ")]


@contextmanager
def archive(plan):
    """Yield the options for an archive in which every transaction matches, its source, and its objects."""
    with archived(Flavor.MARIADB, plan) as (settings, source, directory):
        (directory / "kingbus.yaml").write_text(f"archive: {{url: '{settings.url}'}}")
        yield ("--config", str(directory / "kingbus.yaml")), source, sorted((directory / "bucket" / "a").iterdir())


def time_of(source, number):
    return f"@{source.commits[number - 1][1] // 1_000_000}"


@pytest.fixture
def reads(monkeypatch):
    """Record the objects that are read. Those in the set `cold` are in cold storage."""

    def read(bucket, name, end):
        read.names.append(name)
        if name in read.cold:
            raise ColdObjectError(bucket.url, name)
        return original(bucket, name, end)

    original, read.names, read.cold = Bucket.read, [], set()
    monkeypatch.setattr(Bucket, "read", read)
    return read


@pytest.mark.parametrize("object_bytes", [1, 16 << 20])
def test_transactions_span_entries_objects_and_files_and_cancelled_ones_are_left_out(object_bytes, monkeypatch):
    monkeypatch.setattr("kingbus_node.archive.uploader.MAX_OBJECT_BYTES", object_bytes)
    with archive(["one", "long", "cancelled", "quiet", "file", "long", "cancelled"]) as (config, source, _):
        assert search(*config) == (0, [1, 2, 3], [])
        assert search(*config, "--time", time_of(source, 2)) == (0, [2, 3], [])
        found = json.loads(kingbus("binlogs", "search", "-o", "json", *config).stdout)
    assert [change["file"] for change in found] == ["binlog.000001", "binlog.000001", "binlog.000002"]
    assert found[0]["position"] == found[2]["position"] < found[1]["position"]


@pytest.mark.parametrize("fault", ["missing", "corrupt", "cold"])
def test_unreadable_object_fails_only_a_search_that_needs_it(fault, reads):
    with archive(SIX_OBJECTS) as (config, source, objects):
        third = objects[2]
        if fault == "missing":
            third.unlink()
        elif fault == "corrupt":
            third.write_bytes(third.read_bytes()[:-5] + bytes(5))
        else:
            reads.cold.add(f"a/{third.name}")
        code, numbers, (gap,) = search(*config)
        assert (code, numbers) == (1, [1, 2, 4, 5, 6])
        assert str(int(third.name)) in gap
        assert search(*config, "--time", time_of(source, 2))[:2] == (1, [2, 4, 5, 6])
        assert search(*config, "--time", time_of(source, 5)) == (0, [5, 6], [])
        assert search(*config, "--until", time_of(source, 2)) == (0, [1], [])


@pytest.mark.parametrize("cold", [0, 45])
def test_objects_before_the_range_are_not_read_one_by_one(cold, reads):
    with archive(["one", "store"] * 60) as (config, source, objects):
        reads.cold.update(f"a/{path.name}" for path in objects[:cold])
        reads.names.clear()
        assert search(*config, "--time", time_of(source, 59)) == (0, [59, 60], [])
        assert len(set(reads.names)) < 20


def test_reset_of_the_log_is_a_gap():
    with archive(["one", "anew", "one"]) as (config, _, _):
        code, _, (gap,) = search(*config)
    assert code == 1
    assert "source switch" in gap


def test_range_before_the_oldest_object_is_named():
    with archive(SIX_OBJECTS) as (config, source, objects):
        objects[0].unlink()
        for number, is_named in ((1, True), (2, False)):
            result = kingbus("binlogs", "search", *config, "--table", "other", "--time", time_of(source, number))
            assert (result.exit_code, result.stdout) == (0, "")
            assert ("starts before the oldest binlog" in result.stderr) is is_named


@pytest.fixture
def node(monkeypatch):
    """Fake a node with five files of one transaction each. Return its listing; a file with `fails` is cut short."""
    source = Source(Flavor.MARIADB)
    events = {f"binlog.{number}": b"".join(source.transaction()) for number in range(1, 6)}
    files = [
        {"name": name, "size": 0, "closed": True, "last_time": at // 1_000_000}
        for name, (_, at) in zip(events, source.commits, strict=True)
    ]

    def get(_client, path, _seconds):
        if not path.startswith("/v1/binlogs?"):  # it ignores the parameters, as earlier releases do
            raise RefusedError("there is no such transaction", 404)
        return files

    @contextmanager
    def stream(_client, path, _seconds):
        (file,) = (file for file in files if path.endswith(file["name"]))
        if file.get("fails"):
            raise NoResponseError("cannot read binlogs from the archive")
        chunks = [b"", events[file["name"]], BINLOG_MAGIC]
        yield lambda _count: chunks.pop()

    monkeypatch.setattr(AdminClient, "_get", get)
    monkeypatch.setattr(AdminClient, "_stream", stream)
    return files


def test_file_that_a_node_cannot_send_is_a_gap(node):
    node[1]["fails"] = True
    code, numbers, (gap,) = search()
    assert (code, numbers) == (1, [1, 3, 4, 5])
    assert "binlog.2" in gap
    assert search("--time", f"@{node[2]['last_time']}") == (0, [3, 4, 5], [])


def test_search_stops_when_a_node_sends_nothing_any_more(node):
    for file in node[1:4]:
        file["fails"] = True
    assert search()[:2] == (1, [1])


def test_gap_in_the_listing_is_reported_unless_it_is_before_the_range(node):
    end = node[2]["last_time"]
    node[2] |= {"gap": "a dump was imported", "gap_time": end - 10}
    assert search("--time", f"@{end - MINUTE // 2_000_000}")[:2] == (1, [3, 4, 5])
    assert search("--time", f"@{end}") == (0, [3, 4, 5], [])


@pytest.mark.parametrize(
    "arguments",
    [
        ("--table", "a.b.c"),
        ("--type", "select"),
        ("--min-rows", "-1"),
        ("--time", "1h", "--until", "2h"),
        ("--archive", "a"),
        ("--config", "kingbus.yaml", "--admin", "127.0.0.1:1"),
    ],
)
@pytest.mark.usefixtures("node")
def test_usage_error(arguments):
    result = kingbus("binlogs", "search", *arguments)
    assert (result.exit_code, result.stdout) == (2, "")


def test_missing_configuration_or_archive_is_one_error(tmp_path):
    for content in (None, "archive: {}", f"archive: {{url: 'file://{tmp_path}'}}"):
        if content is not None:
            (tmp_path / "kingbus.yaml").write_text(content)
        result = kingbus("binlogs", "search", "--config", str(tmp_path / "kingbus.yaml"))
        assert (result.exit_code, result.stdout, result.stderr[:7]) == (1, "", "Error: ")


def test_listing_has_the_gtids_that_a_source_switch_skipped():
    files = {3: Binlog("binlog.3", 9, True, first_time=30), 4: Binlog("binlog.4", 9, False, first_time=40)}
    purged = {2: MariadbState.parse("0-1-5"), 4: MariadbState.parse("0-2-9")}
    before, after = _with_gaps(files, purged, [])
    assert (before.gap, after.gap_time) == (None, 40)
    assert "0-2-9" in after.gap
