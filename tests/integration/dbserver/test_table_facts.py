"""The facts about tables and binlog files that a rewind reads, on every server release."""

from contextlib import closing
from dataclasses import replace

import pytest

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.create_table import CreateTable
from kingbus_node.dbserver.dba.databases import read_non_transactional_tables
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dialect import quote_table
from kingbus_node.dbserver.facts.binlog_files import read_binlog_heads
from kingbus_node.dbserver.facts.foreign_keys import CascadingKey, read_cascading_keys
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.tables import UniqueIndex, has_triggers, read_table
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.util.addresses import Address

ORDERS, ITEMS = TableName("shop", "café"), TableName("shop", "order-items")


@pytest.fixture(scope="module", params=RELEASES)
def connection(request, module_pool):
    server = module_pool.server(request.param)
    server.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.café (id INT UNSIGNED PRIMARY KEY, Code CHAR(3) CHARACTER SET latin1, "
        "twice BIGINT AS (id * 2) VIRTUAL, UNIQUE by_code (Code, id))",
        "CREATE TABLE shop.`order-items` (a INT UNSIGNED, b INT UNSIGNED, "
        "FOREIGN KEY (a) REFERENCES shop.café (id) ON DELETE CASCADE, FOREIGN KEY (b) REFERENCES shop.café (id))",
        *(f"CREATE TABLE shop.in_{engine} (n INT) ENGINE = {engine}" for engine in ("myisam", "memory")),
        "CREATE TRIGGER shop.copy BEFORE INSERT ON shop.`order-items` FOR EACH ROW SET NEW.b = NEW.a",
    )
    with closing(Login("root").connect(Address("127.0.0.1", server.port))) as opened:
        yield opened
    server.kill()


def test_table_has_its_columns_and_unique_indexes(connection):
    table = read_table(connection, ORDERS)
    key, code, twice = table.columns
    assert (table.kind, table.engine) == ("BASE TABLE", "InnoDB")
    assert key == TableColumn("id", "int", key.declaration)
    assert code == TableColumn("Code", "char", code.declaration, "latin1_swedish_ci", is_nullable=True)
    assert (key.unsigned, key.charset, code.unsigned, code.charset) == (True, "binary", False, "latin1")
    assert code.declaration.startswith("char(")
    assert "`id` * 2" in twice.formula
    assert twice.is_virtual
    shown = connection.table(f"SHOW CREATE TABLE {quote_table(ORDERS)}")[0]["Create Table"]
    parsed = [clause.column for clause in CreateTable(shown, {"latin1": "latin1_swedish_ci"}).clauses]
    assert parsed == [key, code, replace(twice, formula=f"({twice.formula})")]
    assert table.unique_indexes == (
        UniqueIndex("PRIMARY", ("id",), is_hash=False, finds_rows=True),
        UniqueIndex("by_code", ("code", "id"), is_hash=False, finds_rows=False),
    )
    assert read_table(connection, TableName("shop", "absent")) is None


def test_triggers_are_those_of_one_table(connection):
    assert (has_triggers(connection, ITEMS), has_triggers(connection, ORDERS)) == (True, False)


def test_only_foreign_keys_with_actions_cascade(connection):
    key = CascadingKey(ITEMS, ("id",), on_delete=True, on_update=False)
    expected = (None, None) if connection.dialect.version < (8,) else ((key,), ())
    assert (read_cascading_keys(connection, ORDERS), read_cascading_keys(connection, ITEMS)) == expected


def test_non_transactional_tables_are_those_that_outlast_a_restart(connection):
    assert read_non_transactional_tables(connection) == {TableName("shop", "in_myisam")}


def test_binlog_files_have_the_gtids_before_them_newest_first(connection):
    connection.query("FLUSH LOCAL BINARY LOGS")
    newest, previous, *_ = read_binlog_heads(connection)
    assert newest.name > previous.name
    assert newest.before == read_gtids(connection).executed
    assert newest.before.beyond(previous.before)
