"""``kingbus binlogs export`` and ``events`` with the files of real sources."""

import json
import subprocess
from pathlib import Path

import pytest
from support.clients.raw import environment
from support.commands import kingbus
from support.testbeds.chain import Chain
from support.testbeds.compare_files import first_difference

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import text


def closed_files(chain: Chain) -> list[Path]:
    """Return the paths of the source's closed binlog files."""
    names = [text(row[0]) for row in chain.source.sql("SHOW BINARY LOGS")][:-1]
    (directory,) = {path.parent for path in chain.source.directory.rglob(names[0])}
    return [directory / name for name in names]


def events_of(chain: Chain, file: str, *more: str) -> list[dict[str, object]]:
    lines = kingbus(chain.node, "binlogs", "events", file, "-o", "json", *more).stdout.splitlines()
    return [json.loads(line) for line in lines]


@pytest.mark.long(but="mariadb")
def test_exported_files_match_source_byte_for_byte(chain: Chain, tmp_path: Path) -> None:
    workload = chain.workload
    workload.everything()
    workload.flush_logs()
    workload.blobs((17 * 2**20,))
    workload.random_transactions(1, count=200)
    workload.flush_logs()
    chain.wait_node()
    text_output = kingbus(chain.node, "binlogs", "export", "--all", "--to", str(tmp_path / "out")).stdout
    files = closed_files(chain)
    assert len(files) >= 2
    for file in files:
        # The server flags a file as in use while writing it, and MariaDB also records its progress there.
        assert first_difference(tmp_path / "out" / file.name, file) is None, file.name
    assert text_output.startswith(f"{len(files) + 1} files, ")
    assert not list((tmp_path / "out").glob("*.part"))
    tool = chain.source.binaries.binlog
    read = subprocess.run(
        [str(tool), "--no-defaults", "--verify-binlog-checksum", *(str(tmp_path / "out" / f.name) for f in files)],
        env=environment(), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, timeout=120, check=False,
    )  # fmt: skip
    assert read.returncode == 0, read.stderr.decode()


@pytest.mark.long(but="mysql")
def test_events_are_decoded_with_their_rows(chain: Chain) -> None:
    chain.workload.flush_logs()
    for statement in (
        "CREATE DATABASE decoded", "CREATE TABLE decoded.t (a INT PRIMARY KEY, b VARCHAR(20)) CHARACTER SET utf8mb4",
        "INSERT INTO decoded.t VALUES (1, 'one'), (2, NULL)", "UPDATE decoded.t SET b = 'zwölf' WHERE a = 2",
        "DELETE FROM decoded.t WHERE a = 1",
    ):  # fmt: skip
        chain.source.sql(statement)
    chain.wait_node()
    file = text(chain.source.sql("SHOW BINARY LOGS")[-1][0])
    found = events_of(chain, file, "--rows")
    shown = chain.source.sql(f"SHOW BINLOG EVENTS IN '{file}'")
    assert [(one["position"], one["end"]) for one in found] == [(row[1], row[4]) for row in shown]
    rows = [row for one in found for row in list(one.get("rows") or [])]  # type: ignore[call-overload]
    values = [[list(part.values()) for part in row.values()] for row in rows]
    twelve = {"if_utf8": "zwölf"} if chain.source.flavor == "mariadb" else "zwölf"  # its binlog has no character sets
    assert values == [[[1, "one"]], [[2, None]], [[2, None], [2, twelve]], [[1, "one"]]]
    assert {name for row in rows for part in row.values() for name in part} == {"@1", "@2"}  # as in mysqlbinlog
    later = events_of(chain, file, "--from", str(found[-2]["position"]))
    assert [one["position"] for one in later] == [one["position"] for one in found[-2:]]
    assert len(events_of(chain, file, "--limit", "2")) == 2
    table = kingbus(chain.node, "binlogs", "events", file).stdout.splitlines()
    assert table[0].split() == ["POSITION", "TIME", "(UTC)", "TYPE", "SERVER", "END", "INFO"]
    assert len(table) == len(found) + 1
    assert any("(decoded.t) [2 rows]" in line for line in table)
    if chain.source.flavor is Flavor.MYSQL:
        assert any("GTID_NEXT" in line for line in table)


@pytest.mark.long(but="mariadb")
def test_rows_have_column_names_with_full_row_metadata(shared: Chain) -> None:
    source = shared.source
    source.sql("SET GLOBAL binlog_row_metadata = 'FULL'")
    source.sql(
        "CREATE TABLE w.named (id INT PRIMARY KEY, name VARCHAR(9), kind ENUM('a', 'b'), j JSON)",
        "INSERT INTO w.named VALUES (1, 'x', 'b', '[2]')",
    )
    shared.wait_node()
    file = source.binary_logs()[-1]
    (row,) = [row for one in events_of(shared, file, "--rows") for row in list(one.get("rows") or [])]  # type: ignore[call-overload]
    assert list(row["values"]) == ["id", "name", "kind", "j"]


def test_unknown_file_or_replica_gives_one_line_error(shared: Chain, tmp_path: Path) -> None:
    for arguments, text_output in (
        (("binlogs", "events", "nothing.000001"), "there is no binlog file 'nothing.000001'"),
        (("binlogs", "export", "nothing.000001", "--to", str(tmp_path)), "there is no binlog file nothing.000001"),
        (("replicas", "kill", "nobody"), "no connected replica 'nobody'"),
    ):
        done = kingbus(shared.node, *arguments, check=False)
        assert (done.returncode, done.stdout) == (1, "")
        assert text_output in done.stderr
        assert done.stderr.count("\n") == 1


@pytest.mark.long(but="mysql*")
def test_verify_passes_under_write_load(shared: Chain) -> None:
    shared.wait_node()
    with shared.workload.in_background():
        report = json.loads(kingbus(shared.node, "verify", "-o", "json").stdout)
    assert (report["damages"], report["gaps"]) == ([], "")
    assert report["transactions"] > 0
