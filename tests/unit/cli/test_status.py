"""``kingbus status`` starts with a line of at most 120 characters, and prints each problem once."""

from dataclasses import replace

import pytest
from unit.admin.fakes import REPLICA, STATUS, FakeNode
from unit.admin.servers import serving, trio
from unit.cli.runner import run

from kingbus_node.admin.health import assess
from kingbus_node.api.binlogs import ArchiveStatus
from kingbus_node.api.cluster import Health
from kingbus_node.api.failover import NextFailover, Protection
from kingbus_node.api.findings import Finding, StatusProblem
from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.api.problem_parts import ProblemParts
from kingbus_node.api.source import MissingTransactions, Source, WayToContinue
from kingbus_node.cli.status import missing_rows, report
from kingbus_node.cli.typed import PLUGIN_OPTIONS_VARIABLE
from kingbus_node.failover.protection import Reason
from kingbus_node.util.problems import Message, Problem
from kingbus_node.util.suggestions import suggest

NO_KEY = (
    "db:3306 asks for the password: copy its public_key.pem (in its data directory; or see SHOW STATUS) and name the "
    "copy in source.public_key_file; or let its certificate prove its name (source.tls.mode: verify-identity)"
)
NOTHING_YET = "no binlogs received from the source db:3306 yet"
REFUSED = replace(STATUS.source, endpoint="db:3306", state="refused", error=NO_KEY)


@pytest.mark.parametrize("options", [(), ("--check",)])
def test_a_missing_public_key_is_explained_once_by_every_node(options):
    with trio() as cluster:
        for name, node in cluster.nodes.items():
            node.now = replace(node.now, ready=False, reasons=[NOTHING_YET])
            if name != "node-3":  # node-2 led before, and remembers the error
                node.now = replace(node.now, reasons=[f"{NOTHING_YET}: {NO_KEY}"])
        cluster.nodes["node-1"].now = replace(cluster.nodes["node-1"].now, source=REFUSED)
        for member in cluster.nodes["node-1"].now.members:
            printed = run(member.admin, "status", *options)[1]
            first, *rest = printed.splitlines()
            assert first.endswith("Degraded: cannot replicate from the source db:3306 (and 1 more problem)")
            assert NO_KEY in rest[0]
            assert rest[1].endswith(f" node-1, node-2, node-3: not serving replicas: {NOTHING_YET}")
            assert [printed.count(text) for text in ("public_key.pem", NOTHING_YET, "source switch")] == [1, 1, 0]


@pytest.mark.parametrize("word", ["x" * 300, "two\nlines " * 50, "\x1b" * 60])
@pytest.mark.parametrize("quorum", [True, False])
def test_first_line_fits_with_long_names_and_errors(word, quorum):
    source = replace(REFUSED, endpoint=word, error=f"{word}!")
    now = replace(STATUS, node=word, source=source, quorum=quorum, overruled=["a"], suspended="full", waiting_for=word)
    with serving(FakeNode(replace(now, members=[]))) as server:
        for options in ((), ("--check",)):
            first, second, *_ = run(f"http://{server.address}", "status", *options)[1].splitlines()
            assert len(first) <= 120
            assert second.startswith(("Problem 1", "- "))


def test_the_first_line_fits_if_no_node_responds():
    nodes = ",".join(f"http://127.0.0.1:1/{number}" for number in range(7))
    for printed in (run(nodes, "status")[2], run(nodes, "status", "--check")[1]):
        assert len(printed.splitlines()[0]) <= 120
        assert printed.count("Connection refused") == 7


def test_rows_keep_the_reasons_that_are_not_listed_above():
    protected = Protection("unprotected", ["db2 is behind"])
    now = replace(STATUS, protected=protected, suspended="its disk is full: 3 MiB are free")
    with serving(FakeNode(now)) as server:
        rows = [" ".join(line.split()) for line in run(f"http://{server.address}", "status")[1].splitlines()]
    assert "Problem 1 the source is not protected by lossless failover: db2 is behind" in rows
    assert "Protected no" in rows
    assert not any(row.startswith("Cannot lead") for row in rows)
    assert sum(row.count("its disk is full") for row in rows) == 1


def assessed_rows(now):
    return [" ".join(line.split()) for line in report(replace(now, verdict=assess(now))).plain.splitlines()]


def test_rows_omit_reasons_that_a_problem_has_shortened_or_put_into_its_advice():
    blocked = NextFailover("blocked", "Kingbus will not fail over automatically: db2 is down", reason="db2 is down")
    protected = Protection("unprotected", ["cannot poll db: timed out", "db3 is behind", "db2 is down"])
    source = replace(REFUSED, state="connecting", error="timed out")
    rows = assessed_rows(replace(STATUS, source=source, protected=protected, next_failover=blocked))
    assert "Protected no" in rows
    printed = " ".join(rows)
    assert [printed.count(text) for text in ("timed out", "cannot poll db", "db3 is behind", "db2 is down")] == [1] * 4


def test_ready_row_omits_the_cause_that_a_problem_states():
    reason = Problem("not_caught_up", "not caught up", "node-2 is away")
    unready = replace(STATUS, ready=False, reasons=[str(reason)], reason_parts=[ProblemParts.of(reason)])
    rows = assessed_rows(replace(unready, quorum=False, waiting_for="node-2 is away"))
    assert "Ready no (not caught up)" in rows
    assert not any(row.startswith("Waiting") for row in rows)


def test_commands_for_missing_transactions_are_spelt_for_the_plugin(monkeypatch):
    monkeypatch.setenv(PLUGIN_OPTIONS_VARIABLE, "")
    pipeline = "mysqlbinlog a.binlog | mysql"
    way = WayToContinue("Keep them.", pipeline, ())
    words = ("binlogs", "export", "--to", "a b")
    missing = MissingTransactions("db:3306", "0-1-8", 1, "", "kingbus binlogs export --to 'a b'", [way], words)
    rows = missing_rows(replace(REFUSED, missing_transactions=missing))
    assert (rows["Save them"], rows["Command 1"]) == ("kubectl kingbus binlogs export --to 'a b'", pipeline)


def test_failover_time_is_shown_if_it_is_known():
    known = report(replace(STATUS, protected=Protection("protected", failover_seconds=1.5))).plain
    assert "Failover would pause writes for about 1.5 s" in " ".join(known.split())
    assert "Failover" not in report(replace(STATUS, protected=Protection("protected"))).plain


def test_earlier_protection_of_a_lost_source_is_not_listed_as_a_problem():
    protected = Protection("unprotected", ["cannot poll db1", Reason.WAS_PROTECTED])
    with serving(FakeNode(replace(STATUS, protected=protected))) as server:
        rows = [" ".join(line.split()) for line in run(f"http://{server.address}", "status")[1].splitlines()]
    assert [row for row in rows if Reason.WAS_PROTECTED in row] == [f"Protected no: {Reason.WAS_PROTECTED}"]


def test_semi_sync_is_not_reported_as_off_while_the_source_is_disconnected():
    printed = report(replace(STATUS, source=Source("db:3306", "connecting", None, False, None, None, None))).plain
    assert "Source db:3306, connecting" in [" ".join(line.split()) for line in printed.splitlines()]


def test_command_lists_in_help_are_not_truncated():
    for group in ((), ("binlogs",)):
        listed = run("http://127.0.0.1:1", *group, "--help")[1].partition("Show this message and exit.")[2]
        assert listed
        assert "..." not in listed


@pytest.mark.parametrize("summary", ["the source is not protected", "\x1b" * 60])
def test_first_line_counts_every_listed_problem(summary):
    findings = [Finding(summary, reason) for reason in "abc"]
    first, *rest = report(replace(STATUS, verdict=Health("degraded", "", findings=findings))).plain.splitlines()
    assert first.endswith("(and 2 more problems)")
    assert sum(line.startswith("Problem") for line in rest) == 3


def test_first_line_is_not_cut_inside_a_link():
    findings = [Finding(f"{'word ' * 14}(docs/tasks/retire-a-server.md)")]
    printed = report(replace(STATUS, verdict=Health("degraded", "", findings=findings))).plain
    assert printed.splitlines()[0].endswith("word…")


@pytest.mark.parametrize(("objects", "size"), [(0, "not known yet"), (3, "7 B in 3 objects")])
def test_archive_size_is_unknown_until_its_objects_are_counted(objects, size):
    with serving(FakeNode(replace(STATUS, archive=ArchiveStatus("s3://b", parcels=objects, bytes=7)))) as server:
        printed = run(f"http://{server.address}", "archive", "status")[1]
    assert f"Size {size}" in [" ".join(line.split()) for line in printed.splitlines()]


@pytest.mark.parametrize("connected", [True, False])
def test_newline_in_a_replicas_uuid_starts_no_line(connected):
    def lines(uuid):
        replica = replace(REPLICA, id=uuid, uuid=uuid, connected=connected, error=None if connected else "purged")
        return report(replace(STATUS, replicas=[replica])).plain.splitlines()

    assert len(lines("a\nProtected  yes")) == len(lines("a"))


def test_command_in_a_finding_is_spelt_for_the_plugin(monkeypatch):
    advice = Message("Run ", suggest("source rejoin", "it's"))
    findings = [Finding.of(StatusProblem(ProblemCode.SERVER_DETACHED, "db2 is not a replica", advice=advice))]
    monkeypatch.setenv(PLUGIN_OPTIONS_VARIABLE, "-n shop")
    printed = report(replace(STATUS, verdict=Health("degraded", "", findings=findings))).plain
    assert """`kubectl kingbus source rejoin 'it'"'"'s' -n shop`""" in printed


def test_error_with_very_many_colons_is_printed():
    error = "a: " * 2000 + "b"
    assert error in report(replace(STATUS, source=replace(REFUSED, error=error))).plain
