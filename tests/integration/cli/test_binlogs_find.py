"""``kingbus binlogs list`` and ``find``: each file's contents, and the position of a timestamp or GTID."""

import json
import re
import shlex
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable
from contextlib import closing
from urllib.parse import urlencode

import pytest
from support.clients.raw import environment
from support.commands import kingbus
from support.servers.switching import start_candidate, switch_to
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.output import utc
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Row, connect, text
from kingbus_node.demo.waiting import wait_until

Position = tuple[str, int]
BEGINS = re.compile(r"GTID_NEXT\s*= ?'([^']+)'|GTID (\d+-\d+-\d+)")


def find(chain: Chain, **what: object) -> tuple[Position, str]:
    """Return the position and GTID that the node finds, or ("", HTTP status) and the error detail."""
    url = f"http://127.0.0.1:{chain.node.admin_port}/v1/binlogs/find?{urlencode(what)}"
    try:
        with urllib.request.urlopen(url, timeout=60) as response:
            found = json.loads(response.read())
    except urllib.error.HTTPError as error:
        with error:
            return ("", error.code), str(json.loads(error.read())["detail"])
    return (found["file"], found["position"]), found["gtid"]


def transactions(sql: Callable[[str], Iterable[Row]]) -> dict[str, Position]:
    """Return each transaction's position by GTID, according to SHOW BINLOG EVENTS."""
    found: dict[str, Position] = {}
    for file, *_ in list(sql("SHOW BINARY LOGS")):
        for event in sql(f"SHOW BINLOG EVENTS IN '{text(file)}'"):
            if begins := BEGINS.search(text(event[5])) if "tid" in text(event[2]) else None:
                found[begins[1] or begins[2]] = (text(file), int(text(event[1])))
    return found


@pytest.mark.long(but="mariadb")
def test_find_by_time_and_gtid_matches_source_positions(chain: Chain) -> None:
    source, start_time = chain.source, int(time.time()) + 1000
    for file in range(3):
        for offset in (1, 0, 10, 20):  # one transaction with an outlier timestamp must not mislead the search
            at = offset if offset == 1 else start_time + 100 * file + offset
            key = 10**6 + 100 * file + offset
            writes = [f"INSERT INTO w.rows_ (id) VALUES ({key})"]
            if offset == 20:  # spans several log entries
                writes += [f"INSERT INTO w.blobs VALUES ({10 * key + n}, REPEAT('x', 2000000))" for n in range(4)]
            committed = f"SET original_commit_timestamp = {at}000000" if source.flavor is Flavor.MYSQL else "DO 0"
            if source.flavor is Flavor.MYSQL and offset == 1:  # only its statement has the outlier time
                committed = f"SET original_commit_timestamp = {start_time + 100 * file - 80}000000"
            source.sql(f"SET TIMESTAMP = {at}", committed, "BEGIN", *writes, "COMMIT")
            chain.wait_node()  # MariaDB's checkpoint has the real time, and must not end the entry of a future one
        source.sql(f"SET TIMESTAMP = {start_time + 100 * file + 50}", "FLUSH BINARY LOGS")
    chain.wait_node()
    positions = transactions(chain.source.sql)
    written = list(positions)[-12:]
    timed = [gtid for number, gtid in enumerate(written) if number % 4]
    for seconds, number in ((0, 0), (1, 1), (20, 2), (21, 3), (50, 3), (51, 3), (100, 3), (219, 8), (220, 8)):
        assert find(chain, time=start_time + seconds) == (positions[timed[number]], timed[number]), seconds
    (_, refused), why = find(chain, time=start_time + 221)
    assert (refused, source.binary_logs()[-1] in why) == (404, True), why
    first = next(iter(positions))
    assert find(chain, time=start_time - 10**6) == (positions[first], first), "nothing before it is purged"

    rows = [line.split() for line in kingbus(chain.node, "binlogs", "list").stdout.splitlines()]
    assert rows[0] == ["FILE", "SIZE", "CLOSED", "FROM", "TO", "GTIDS"]
    assert rows[2][3:5] == [utc(start_time + 50), utc(start_time + 150)]
    numbers = f"{written[4]}{'-' if source.flavor is Flavor.MYSQL else '..'}{re.split('[-:]', written[7])[-1]}"
    assert rows[2][5] == numbers

    output = kingbus(
        chain.node, "binlogs", "find", "--time", utc(start_time + 101), "--until", utc(start_time + 200)
    ).stdout
    *_, line = output.splitlines()
    assert utc(start_time + 101) in output
    tool, *words = shlex.split(line)
    assert tool == source.binaries.binlog.name
    words.remove("--password")  # would prompt on the terminal
    command = [str(source.binaries.binlog), *words]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    begins = [one[1] or one[2] for one in map(BEGINS.search, done.stdout.splitlines()) if one]
    assert [one for one in begins if one in positions] == [
        *timed[4:6],
        written[8],
    ]  # the last has the outlier timestamp
    assert done.stdout.count("### INSERT INTO `w`.`rows_`") == 3
    found = json.loads(kingbus(chain.node, "binlogs", "find", "--gtid", timed[4], "-o", "json").stdout)
    name, position = positions[timed[4]]
    assert found == {"file": name, "position": position, "gtid": timed[4], "time": start_time + 110, "microseconds": 0}

    def too_old() -> str:
        chain.node.command("POST", "/v1/binlogs/purge", {"to": source.binary_logs()[-1]})
        (_, refused), why = find(chain, time=start_time - 10**6)
        return why if refused == 404 else ""

    why = wait_until(too_old, 60, "the purge")
    assert source.binary_logs()[-1] in why
    assert utc(start_time - 10**6) in why


@pytest.mark.long(but="mariadb")
def test_each_kind_of_transaction_is_found(chain: Chain) -> None:
    """Covers DDL, XA, tagged GTIDs, domains, multi-fragment transactions, and purged files."""
    workload = chain.workload
    workload.everything()
    workload.blobs((20 * 2**20,))
    workload.flush_logs()
    workload.small(3)
    chain.wait_node()
    positions = transactions(chain.source.sql)
    assert {gtid: find(chain, gtid=gtid) for gtid in positions} == {gtid: (at, gtid) for gtid, at in positions.items()}
    last = chain.source.binary_logs()[-1]
    chain.node.command("POST", "/v1/binlogs/purge", {"to": last})
    gone = next(gtid for gtid, (file, _) in positions.items() if file != last)
    (_, refused), why = find(chain, gtid=gone)
    assert (refused, last in why) == (404, True), why
    newest = list(positions)[-1]
    (_, refused), why = find(chain, gtid=re.sub(r"\d+$", "999999", newest))
    assert (refused, "has not been received" in why) == (404, True), why
    assert find(chain, gtid=newest) == (positions[newest], newest)


@pytest.mark.long(but="mysql")
def test_list_and_find_are_correct_after_source_switch(chain: Chain) -> None:
    """The new source's first file starts with transactions that earlier files hold. They must be left out."""
    second = start_candidate(chain)
    chain.workload.small(5)
    chain.workload.flush_logs()
    chain.workload.small(5)
    moved = switch_to(chain, second)
    moved.workload.small(5)
    moved.wait_node()
    with (
        closing(connect(chain.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)) as node,
        node.cursor() as cursor,
    ):

        def sql(statement: str) -> Iterable[Row]:
            cursor.execute(statement)
            return cursor.fetchall()

        positions = transactions(sql)
    assert {gtid: find(chain, gtid=gtid) for gtid in positions} == {gtid: (at, gtid) for gtid, at in positions.items()}
    for file, _, _, _, _, _, gtids in (
        line.split() for line in kingbus(chain.node, "binlogs", "list").stdout.splitlines()[1:]
    ):
        first, *_, last = [gtid for gtid, (name, _) in positions.items() if name == file]
        assert gtids == f"{first}{'-' if second.flavor is Flavor.MYSQL else '..'}{re.split('[-:]', last)[-1]}"
