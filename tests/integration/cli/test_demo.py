"""`kingbus demo` shows that the replica equals the source, and cleans up however it ends."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from support import outputs
from support.commands import KINGBUS

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.writer import CURRENT_SECONDS


def start(flavor: Flavor, directory: Path, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*KINGBUS, "demo", "--flavor", flavor.value, *arguments],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env={**os.environ, "TMPDIR": str(directory)},
    )  # fmt: skip


def processes_in(directory: Path) -> list[str]:
    """Return the command lines of the processes that run in `directory` or have it in their arguments."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            line = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
            working = str((process / "cwd").readlink())
        except OSError:
            continue  # the process has exited
        if str(directory) in line or working.startswith(str(directory)):
            found.append(line)
    return found


def assert_nothing_is_left(directory: Path) -> None:
    wait_until(
        lambda: not processes_in(directory), 10, "all processes to end", found=lambda: str(processes_in(directory))
    )
    assert list(directory.iterdir()) == []


@pytest.mark.parametrize("flavor", list(Flavor))
@pytest.mark.long(but="mysql")
def test_demo_ends_with_equal_tables_and_exit_code_0(flavor: Flavor, tmp_path: Path) -> None:
    with start(flavor, tmp_path) as demo:
        output, _ = demo.communicate(timeout=150)
    assert demo.returncode == 0, output
    assert re.search(r"starting 3 Kingbus nodes(.|\n)*status pages.*: http://127.0.0.1:\d+, ", output)
    assert re.search(r"killed node-\d, the leader \(SIGKILL\)", output)
    (lag,) = re.findall(r"the replica is (\S+) s behind\nkilled", output)
    assert float(lag) <= CURRENT_SECONDS
    assert "the replica applied a new transaction after" in output
    assert "all nodes shut down cleanly" in output
    assert "The replica has the same data as the source." in output
    outputs.check("README.md", "# Kingbus", output)
    assert_nothing_is_left(tmp_path)


@pytest.mark.parametrize("flavor", list(Flavor))
@pytest.mark.long
def test_restore_demo_undoes_a_delete_and_restores_a_dropped_table(flavor: Flavor, tmp_path: Path) -> None:
    with start(flavor, tmp_path, "--restore", "--seconds", "1") as demo:
        output, _ = demo.communicate(timeout=240)
    assert demo.returncode == 0, output
    commands = re.findall(r"^\$ kingbus (restore|\w+ \w+) ", output, re.MULTILINE)
    assert commands == ["binlogs search", "binlogs undo", "backup create", "binlogs search", "restore"]
    assert "The source has its orders back, and the new server has the dropped table." in output
    assert_nothing_is_left(tmp_path)


@pytest.mark.parametrize("flavor", list(Flavor))
@pytest.mark.long
def test_failover_demo_ends_with_the_former_source_as_a_replica(flavor: Flavor, tmp_path: Path) -> None:
    with start(flavor, tmp_path, "--failover", "--seconds", "1") as demo:
        output, _ = demo.communicate(timeout=240)
    assert demo.returncode == 0, output
    assert "Acknowledged commits missing: 0" in output
    assert "has made it a replica by itself" in output
    assert "The old source is a replica, with the same data as the new source." in output
    assert_nothing_is_left(tmp_path)


@pytest.mark.parametrize(
    ("number", "step"),
    [(signal.SIGINT, "now replicating"), (signal.SIGTERM, "now replicating"), (signal.SIGINT, "starting 3 Kingbus")],
    ids=["2", "15", "starting"],
)
@pytest.mark.long
def test_an_interrupted_demo_leaves_nothing_behind(number: signal.Signals, step: str, tmp_path: Path) -> None:
    with start(Flavor.MARIADB, tmp_path, "--check", "--seconds", "60") as demo:
        assert demo.stdout is not None
        output = ""
        while step not in output:
            line = demo.stdout.readline()
            assert line, output
            output += line
        demo.send_signal(number)
        rest, _ = demo.communicate(timeout=60)
    assert demo.returncode == 130, output + rest
    assert "Traceback" not in rest
    assert_nothing_is_left(tmp_path)
