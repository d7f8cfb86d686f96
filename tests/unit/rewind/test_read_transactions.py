"""Transactions are read from the events of real servers, described, and refused where the events alone decide that."""

import pytest
from support.binlogs import captured
from support.binlogs.make import Maker

from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.rewind.transactions import read_transactions

MYSQL, MARIADB = captured.MYSQL[0], captured.MARIADB[0]
MAKE = Maker()


def summary(transaction):
    return transaction.describe(), transaction.refusal and transaction.refusal.obstacle


@pytest.mark.parametrize(
    ("file", "number", "expected"),
    [
        (MYSQL, 1, ("CREATE TABLE on d.t", Obstacle.DDL)),
        (MYSQL, 5, ("d.t: 2 inserted", None)),  # with a savepoint
        (MYSQL, 6, ("XA START; XA END; d.t: 1 inserted", Obstacle.XA)),
        (MYSQL, 7, ("XA COMMIT", Obstacle.XA)),
        (MYSQL, 11, ("CREATE TABLE on d.t2; d.t2: 5 inserted", Obstacle.DDL)),
        (MYSQL, 15, ("INSERT on d.t; UPDATE on d.t", Obstacle.STATEMENT)),
        (MYSQL, 26, ("no changes", None)),
        ("mysql-9.7.4-000009", 5, ("d.js: 1 updated", Obstacle.PARTIAL_JSON)),
        ("mysql-9.7.4-000013", 2, ("LOAD on d.an", Obstacle.STATEMENT)),
        (MARIADB, 8, ("XA END; d.t: 1 inserted", Obstacle.XA)),
        (MARIADB, 9, ("XA COMMIT", Obstacle.XA)),
        ("mariadb-10.11.19-000005", 2, ("CREATE PROCEDURE", Obstacle.DDL)),
        (MARIADB, 16, ("INSERT on d.t", Obstacle.STATEMENT)),
        (MARIADB, 26, ("d.t: 2 inserted", None)),
    ],
)
def test_transaction_is_described_and_judged(file, number, expected):
    assert summary(read_transactions(captured.events(file))[number - 1]) == expected


def test_chunks_may_end_anywhere_and_checksums_may_change_between_files():
    events = [event for file in captured.MARIADB for event in captured.events(file)]
    data = b"".join(events)
    transactions = read_transactions(data[at : at + 7] for at in range(0, len(data), 7))
    assert len(transactions) == sum(event[4] == EventType.MARIADB_GTID for event in events)
    assert list(map(summary, transactions)) == list(map(summary, read_transactions(events)))


def test_description_has_no_password():
    statement = MAKE.query(b"CREATE USER u IDENTIFIED BY 'secret'")
    (transaction,) = read_transactions([MAKE.format_description(), MAKE.gtid(1), statement])
    assert summary(transaction) == ("CREATE USER", Obstacle.DDL)
    assert "secret" not in str(transaction.refusal)


@pytest.mark.parametrize(
    "events",
    [
        [MAKE.gtid(1), MAKE.event(EventType.INCIDENT, b"\1\0\0")],
        [MAKE.event(EventType.INCIDENT, b"\1\0\0")],
        [MAKE.gtid(1), MAKE.query(b"BEGIN"), MAKE.event(EventType.PARTIAL_ROW_DATA), MAKE.xid()],
    ],
)
def test_incident_or_unknown_event_is_refused(events):
    (transaction,) = read_transactions([MAKE.format_description(), *events])
    assert summary(transaction) == ("unknown changes", Obstacle.UNSUPPORTED_EVENT)


def test_missing_or_damaged_event_is_an_error():
    events = captured.events(MYSQL)
    first = {kind: [event[4] for event in events].index(kind) for kind in {event[4] for event in events}}
    for kind in (EventType.FORMAT_DESCRIPTION, EventType.GTID, EventType.TABLE_MAP, EventType.XID):
        with pytest.raises(BinlogError):
            read_transactions(events[: first[kind]] + events[first[kind] + 1 :])
    with pytest.raises(BinlogError):
        read_transactions(events[: first[EventType.XID]])
    rows = first[EventType.WRITE_ROWS]
    events[rows] = events[rows][:-5] + bytes([events[rows][-5] ^ 1]) + events[rows][-4:]
    with pytest.raises(BinlogError):
        read_transactions(events)
