"""``archive verify`` with ``--time`` and ``--until``."""

import json
from contextlib import ExitStack

import pytest
from unit.backup.archives import Archive, flip_byte
from unit.restore.histories import BEGIN, SOURCE_UUID

from kingbus_node.archive.bucket import Bucket
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.kubectl.arguments import parse
from kingbus_node.cli.times import parse_range


@pytest.fixture
def archive():
    """Object N has the transaction of minute N, and a file starts with every fourth. Backups are of minute 0."""
    with ExitStack() as stack:
        yield Archive(stack, Flavor.MYSQL, (["one", "store"] * 4 + ["file"]) * 16)


def verify(archive, **minutes):
    options = (f"--{name}=@{BEGIN / 1e6 + 60 * minute:.0f}" for name, minute in minutes.items())
    result = archive.run("archive", "verify", "-o", "json", *options)
    return result.exit_code, "\n".join(json.loads(result.stdout)["report"])


def test_range_reads_few_objects_and_claims_only_those(archive, monkeypatch):
    names, read = set(), Bucket.read
    monkeypatch.setattr(Bucket, "read", lambda bucket, name, end: names.add(name) or read(bucket, name, end))
    code, report = verify(archive, time=41.5, until=44.5)
    assert code == 0
    assert f"with {SOURCE_UUID}:1-40 " in report
    assert f"up to {SOURCE_UUID}:1-46 " in report
    assert len(names) <= 6 + 8


@pytest.mark.parametrize("damage", [flip_byte, lambda path: path.unlink(), lambda path: path.write_bytes(b"")])
def test_damage_counts_from_the_start_of_the_file_to_the_end_of_the_range(archive, damage):
    found = []
    for number, path in list(enumerate(archive.objects()))[30:50]:
        intact = path.read_bytes()
        damage(path)
        found += [number] if verify(archive, time=42.5, until=44.5)[0] else []
        path.write_bytes(intact)
    assert found == list(range(40, 46))


def test_only_backups_of_the_range_are_read(archive):
    good, damaged = archive.add(1), archive.add(1)
    flip_byte(archive.part(damaged, 2))
    assert verify(archive, time=5)[0] == 0
    code, report = verify(archive, until=5)
    assert code == 1
    assert f"Backup {good} restores" in report
    assert f"{damaged} is damaged" in report


def test_range_that_has_expired_is_not_verified(archive):
    for path in archive.objects()[:20]:
        path.unlink()
    assert verify(archive, time=5, until=10)[0] == 1
    assert "Not checked: the time before" in verify(archive, time=5, until=30)[1]


def test_job_on_kubernetes_gets_the_times_of_this_machine():
    typed = "2020-01-02 14:00", "14:05"
    values = parse(["archive", "verify", "--time", typed[0], "--until", typed[1]]).for_pod().values
    assert values["until"].startswith("2020-01-02T14:05:00")
    assert parse_range(values["when"], values["until"]) == parse_range(*typed)
