"""The record of the tables that DDL may have filled with other rows on each server."""

from itertools import cycle

import pytest
from unit.source.harness import FLAVORS, Harness, assert_holds
from unit.source.source_model import SourceModel

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.made_up_values import read_alteration
from kingbus_node.source.alteration_marker import MAX_TABLES, AlterationMarker
from kingbus_node.store.metadata import AlteredTable, AlteredTables, Metadata


def record_after(*statements):
    marker = AlterationMarker(AlteredTables(0, ()))
    for text in statements:
        marker.note(read_alteration(Statement(text.encode(), "d")))
    record = Metadata(marker.take_changes()).altered_tables
    assert not marker.take_changes()
    return record.count, list(record.tables)


@FLAVORS
@pytest.mark.parametrize("chunk", [7, 150, 1 << 20])
def test_record_is_in_the_log_ahead_of_the_statement(flavor, chunk):
    origin, harness = SourceModel(flavor), Harness(live=True)
    for number, table in enumerate(("a", "b"), start=1):  # the second dump continues the record
        numbering = f"ALTER TABLE d.{table} ADD id SERIAL".encode()
        origin.write(b"row")
        origin.write_ddl(b"ALTER TABLE d.other ADD n INT")
        gtid = origin.write_ddl(numbering)
        origin.write(b"row")
        harness.session(origin, chunks=cycle([chunk]))

        before = next(at for at, entry in enumerate(harness.log.entries) if numbering in bytes(entry.payload))
        record = harness.log.state_at(before).metadata.altered_tables
        assert (record.count, record.tables[-1]) == (number, AlteredTable(number, "d", table))
        assert record.gtids[-1] == gtid
    assert len(harness.log.state.metadata.altered_tables.tables) == 2
    assert_holds(harness, origin)


def test_table_has_the_number_of_its_last_statement_also_under_a_new_name():
    statements = ("ALTER TABLE a ADD i SERIAL", "ALTER TABLE b ADD i SERIAL", "ALTER TABLE a ADD j SERIAL")
    assert record_after(*statements, "RENAME TABLE x TO y", "RENAME TABLE B TO c", "SHUFFLE") == (
        5,
        [AlteredTable(2, "d", "b"), AlteredTable(3, "d", "a"), AlteredTable(4, "d", "c"), AlteredTable(5, "", "")],
    )


def test_oldest_tables_are_merged_into_one_item_for_all():
    count, tables = record_after(*(f"ALTER TABLE t{number} ADD i SERIAL" for number in range(1, 61)))
    assert (count, len(tables)) == (60, MAX_TABLES)
    assert tables[:2] == [AlteredTable(11, "", ""), AlteredTable(12, "d", "t12")]
