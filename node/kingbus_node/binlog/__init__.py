"""The binlog format of MySQL and MariaDB: packets, events, transactions and GTID sets.

There is no I/O, clock, thread or global state here, so tests run in microseconds. From the bottom up:

`scan`          splits a buffer into packets, and gathers their event headers into numpy columns
`checksum`      computes CRC32 footers, and verifies those of a whole block in one pass
`transactions`  finds transaction boundaries and their GTIDs
`gtid`          MySQL GTID sets, with tags: text, both binary forms, set operations
`mariadb`       MariaDB's GTID positions and binlog state
`position`      a position in a source's history: GTIDs, or a file and an offset
`event`         decodes single events; `build` creates artificial ones (rotate, heartbeat, ...)
`stream`        splits the bytes of a file into events, and unpacks compressed ones
`table_map`     a table's columns; `rows` splits row events into values, and `values` decodes those
`table_ids`     changes the table ids of events; `repacking` does so inside a compressed transaction
`invert`        builds the row events that undo others
`changed_tables`  the tables that a statement changes; `tokens` reads its text, and `table_names` has names and patterns
`statement_kind`  a statement's verb and the kind of its object, after any comments
`statement_changes`  finds the changes of rows that MariaDB has logged as statements
`made_up_values`  the tables that a DDL statement may fill with other rows on each server
`filtering`     rewrites transactions for a user with a table filter or ``uncompress_events``

Invalid input raises `errors.BinlogError`, which says what was expected, what was found, and where.

Tests: ``tests/unit/binlog/``. Those of `invert` are in ``tests/unit/binlog/test_invert.py``.
"""
