"""mysqlbinlog and mariadb-binlog print and store the same from a node as from the source."""

import functools
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.clients.raw import environment, remote
from support.manual.compatibility import Limit, Works
from support.testbeds.chain import Chain

from clients.conftest import Chains
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.thorough
MYSQL = (
    "--verify-binlog-checksum",
    "--start-position",
    "--stop-position",
    "--exclude-gtids",
    "--include-gtids",
    "GTIDs",
    "--compression-algorithms=zlib",
    "--compression-algorithms=zstd",
    "TLS",
)
MARIADB = ("--verify-binlog-checksum", "--start-position", "--stop-position", "--start-position with a GTID")
MYSQL_RELEASES, MARIADB_RELEASES = ("mysql-8.0", "mysql-8.4", "mysql-9.7"), ("mariadb-10.11", "mariadb-11.8")
CASES = [(release, what) for release in MYSQL_RELEASES for what in MYSQL] + [
    (release, what) for release in MARIADB_RELEASES for what in MARIADB
]


_GENERATED = re.compile(r"Rotate to|Gtid list|Heartbeat|^# at 0|Start: binlog|^#\d{6} .*server id \d+  end_log_pos 0 ")
"""Matches lines about the events that a server generates during a dump."""


def tool(chain: Chain) -> str:
    """Return the tool's name in the compatibility table."""
    return f"{chain.source.binaries.binlog.name} {chain.source.binaries.version.partition('-')[0]}"


def name_of(chain: Chain) -> str:
    """Return the source's name in the compatibility table."""
    word = "MySQL" if chain.source.flavor is Flavor.MYSQL else "MariaDB"
    return f"{word} {chain.source.binaries.version.partition('-')[0]}"


def options(what: str, chain: Chain, half: str) -> list[str]:
    """Return the options for a case. `half` is the source's executed GTIDs halfway through the workload."""
    names = chain.source.binary_logs()
    first, second = names[0], names[1]
    events = chain.source.sql(f"SHOW BINLOG EVENTS IN '{first}' LIMIT 60")
    # MariaDB 11.8 reports end position 0 for most other events.
    begins, ends = ([str(event[1]) for event in events if "gtid" in str(event[2]).lower()][at] for at in (5, 6))
    match what:
        case "--verify-binlog-checksum":
            return ["--verify-binlog-checksum", "--to-last-log", first]
        case "--start-position":
            return [f"--start-position={begins}", first, second]
        case "--stop-position":
            return [f"--stop-position={ends}", first]
        case "--exclude-gtids":
            return [f"--exclude-gtids={half}", "--to-last-log", first]
        case "--include-gtids":
            return [f"--include-gtids={half}", "--to-last-log", first]
        case "GTIDs":
            return ["--to-last-log", first]
        case "TLS":
            return ["--ssl-mode=REQUIRED", "--to-last-log", first]
        case _ if what.startswith("--compression-algorithms"):
            return [what, "--to-last-log", first]
        case _:
            return [f"--start-position={half}", "--to-last-log", first]


def printed(chain: Chain, port: int, what: str, half: str) -> list[str]:
    """Return the tool's output without the events that the server generated, or its error as a single line."""
    gtid = what == "GTIDs" or what == "--exclude-gtids"
    command = [*remote(chain.source.binaries, port, gtid=gtid), "-vv", *options(what, chain, half)]
    done = subprocess.run(
        command, env=environment(), capture_output=True, text=True, errors="replace", timeout=300, check=False
    )
    if done.returncode != 0:
        return [re.sub(r"\d+", "N", done.stderr.strip())]
    return [re.sub(r"server id \d+ ", "", line) for line in done.stdout.splitlines() if not _GENERATED.search(line)]


def printed_by_both(chain: Chain, what: str, half: str) -> tuple[list[str], list[str]]:
    """Return the output for the source and for the node, retrying until the source wrote nothing in between.

    MariaDB writes a BINLOG_CHECKPOINT on its own, some time after it starts a file.
    """
    while True:
        chain.wait_node()
        files = chain.source.sql("SHOW BINARY LOGS")
        theirs, ours = (printed(chain, port, what, half) for port in (chain.source.port, chain.node.port))
        if chain.source.sql("SHOW BINARY LOGS") == files:
            return theirs, ours


def events(lines: list[str]) -> list[str]:
    """Return the lines that describe events, except for binlog checkpoints."""
    return [line for line in lines if re.match(r"#\d{6} ", line) and "Binlog checkpoint" not in line]


@pytest.fixture(scope="module")
def halfway(chains: Chains) -> Callable[[str], str]:
    """Return a function that writes a release's history once, and gives the GTIDs in the middle of it."""

    @functools.cache
    def write(release: str) -> str:
        chain = chains(release)
        chain.workload.everything()
        half = executed_gtids(chain.source)
        chain.workload.everything()
        return half

    return write


@pytest.mark.parametrize(("release", "what"), CASES)
def test_tool_output_matches_source(release: str, what: str, chains, halfway, works: Works, limits: Limit) -> None:
    """If the tool fails against the source, it may fail in the same way against the node."""
    chain, half = chains(release), halfway(release)
    theirs, ours = printed_by_both(chain, what, half)
    if len(theirs) == 1 and len(ours) > 1:
        # Against its own server, mariadb-binlog 11.8 mistakes a GTID start in the middle of a file for missing data.
        everything = events(printed(chain, chain.source.port, "--verify-binlog-checksum", half))
        assert 20 < len(events(ours)) < len(everything)
        assert events(ours) == everything[-len(events(ours)) :]
    else:
        assert ours == theirs
    if len(ours) == 1:
        limits(tool(chain), what, name_of(chain), f"`{ours[0]}`")
    else:
        assert len(ours) > 20
        works(tool(chain), what, name_of(chain))


@pytest.mark.parametrize(
    ("release", "mode"),
    [(release, f"--stop-never{more}") for release in MYSQL_RELEASES for more in ("", ", GTIDs", ", zstd")]
    + [(release, "--stop-never") for release in MARIADB_RELEASES],
)
def test_stop_never_prints_new_events_across_files(
    release: str, mode: str, chains: Chains, tmp_path: Path, works: Works
) -> None:
    chain = chains(release)
    chain.wait_node()
    command = [*remote(chain.source.binaries, chain.node.port, gtid="GTIDs" in mode), "--stop-never"]
    command += ["--compression-algorithms=zstd"] if "zstd" in mode else []
    word = "--connection-server-id" if chain.source.flavor is Flavor.MYSQL else "--stop-never-slave-server-id"
    output, errors = tmp_path / "said", tmp_path / "complaints"
    first = chain.source.binary_logs()[-1]
    with output.open("wb") as out, errors.open("wb") as err:
        process = subprocess.Popen([*command, f"{word}=7778", first], env=environment(), stdout=out, stderr=err)
    try:
        for name in ("seen_at_once", "seen_in_the_next_file"):
            chain.source.sql(f"CREATE TABLE IF NOT EXISTS w.{name} (id INT PRIMARY KEY)", f"DROP TABLE w.{name}")

            def printed(name: str = name) -> bool:
                assert process.poll() is None, errors.read_text()
                return output.read_bytes().count(name.encode()) >= 2

            wait_until(printed, 120, f"{name} to be printed", found=errors.read_text)
            chain.workload.flush_logs()
    finally:
        process.kill()
        process.wait()
    works(tool(chain), mode, name_of(chain))


@contextmanager
def backup(chain: Chain, directory: Path, first: str) -> Iterator[None]:
    """Run a continuous raw binlog backup for the duration of the block."""
    command = [*remote(chain.source.binaries, chain.node.port), "--raw", "--stop-never"]
    word = "--connection-server-id" if chain.source.flavor is Flavor.MYSQL else "--stop-never-slave-server-id"
    process = subprocess.Popen([*command, f"{word}=7777", f"--result-file={directory}/", first], env=environment())
    try:
        yield
    finally:
        process.kill()
        process.wait()


@pytest.mark.parametrize("release", [*MYSQL_RELEASES, *MARIADB_RELEASES])
def test_raw_backup_resumes_after_tool_or_node_is_killed(
    release: str, chains: Chains, tmp_path: Path, works: Works
) -> None:
    """The backup restarts from its last file, as in the manual ("Using mysqlbinlog to Back Up Binary Log Files")."""
    chain = chains(release)
    first = chain.source.binary_logs()[0]

    def complete() -> bool:
        """Return whether the closed files equal the source's, and the open one exists."""
        *closed, last = chain.source.binary_logs()
        return (tmp_path / last).is_file() and all(
            (tmp_path / name).is_file() and (tmp_path / name).read_bytes() == (chain.source.data / name).read_bytes()
            for name in closed
        )

    for interrupt in (False, True):
        with backup(chain, tmp_path, first):
            chain.workload.everything()
            chain.workload.flush_logs()
            wait_until(complete, 120, "the backup to be complete", found=lambda: str(sorted(tmp_path.iterdir())))
        first = sorted(path.name for path in tmp_path.iterdir())[-1]
        if interrupt:
            chain.node.kill()
            chain.node.start()
    with backup(chain, tmp_path, first):
        chain.workload.flush_logs()
        wait_until(complete, 120, "the backup to be complete again")
    works(tool(chain), "--raw --stop-never, resumed", name_of(chain))
