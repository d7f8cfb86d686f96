"""The record of where a MariaDB log's statements end, and what commands conclude from it."""

from types import SimpleNamespace

import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.parallel_safety import BACKLOG, STATEMENTS, SourceLog
from kingbus_node.source import statement_marker
from kingbus_node.source.statement_marker import QUIET_AFTER, StatementMarker
from kingbus_node.store.metadata import ForgottenDomain, Metadata, RowsOnly
from kingbus_node.store.state import LogState

MARIADB = Dialect.of("10.11.9-MariaDB")
ROWS = {"binlog_format": "ROW", "gtid_domain_id": 0}
gtids = MariadbState.parse


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(statement_marker, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def taken(marker):
    return Metadata(marker.take_changes()).rows_only


def test_record_changes_at_the_first_new_statement_and_after_a_pause(clock):
    marker = StatementMarker(None, gtids(""), gtids("0-1-5"))
    marker.note(gtids("0-1-3"))  # from before the cluster, and perhaps from before the source got its format
    assert (taken(marker), taken(marker)) == (RowsOnly("0-1-5", False, 0), None)

    marker.note(gtids("0-1-7"))
    assert taken(marker) == RowsOnly("0-1-7", True, 1)
    clock.now += QUIET_AFTER - 1
    marker.note(gtids("0-1-9"))
    clock.now += QUIET_AFTER - 1
    assert not marker.is_due
    clock.now += 1
    assert (taken(marker), taken(marker)) == (RowsOnly("0-1-9", False, 1), None)

    marker.note(gtids("0-2-10"))
    assert taken(marker) == RowsOnly("0-1-9,0-2-10", True, 2)


def test_next_dump_allows_for_the_statements_after_the_recorded_one(clock):
    marker = StatementMarker(RowsOnly("0-1-7", True, 1), gtids("0-1-90"), gtids("0-1-99"))
    assert not marker.is_due
    clock.now += QUIET_AFTER
    assert taken(marker) == RowsOnly("0-1-90", False, 1)


def test_statement_that_was_logged_while_no_node_was_reading_is_new():
    marker = StatementMarker(RowsOnly("0-1-7", False, 0), gtids("0-1-90"), gtids("0-1-99"))
    marker.note(gtids("0-1-95"))
    assert taken(marker) == RowsOnly("0-1-95", True, 1)


def log(executed, since=None, *, is_interrupted=False, forgotten=()):
    record = None if since is None else RowsOnly(since, is_interrupted, 1)
    domains = {domain: ForgottenDomain("", "", 1) for domain in forgotten}
    stored = Metadata(Metadata.rows_only.to(record) | Metadata.forgotten_domains.to(domains))
    return LogState(flavor=Flavor.MARIADB, executed=gtids(executed), metadata=stored)


@pytest.mark.parametrize(
    ("state", "position", "hazard"),
    [
        (log("0-1-90", "0-1-80"), "0-2-80", None),
        (log("0-1-90", "0-1-80"), "0-1-79", BACKLOG),
        (log("0-1-90", "0-1-80", is_interrupted=True), "0-1-90", STATEMENTS),
        (log("0-1-90,7-1-4", "0-1-5"), "0-1-80,7-1-4", None),
        (log("0-1-90,7-1-4", "0-1-5"), "0-1-80,7-1-3", BACKLOG),
        (log("0-1-90,7-1-4", "0-1-5,7-1-4", forgotten=["7"]), "0-1-80", None),
    ],
)
def test_threads_are_allowed_only_for_a_backlog_of_rows_in_one_domain(state, position, hazard):
    assert SourceLog.of(state, ROWS).thread_hazard(MARIADB, "0", gtids(position)) is hazard


def test_log_of_an_earlier_release_shows_only_an_unsafe_format():
    assert SourceLog.of(log("0-1-90"), ROWS) is None
    mixed = SourceLog.of(log("0-1-90"), ROWS | {"binlog_format": "MIXED"})
    assert "MIXED" in mixed.thread_hazard(MARIADB, "0", gtids("0-1-90")).cause
