"""Taking logged transactions back on a server: the parts that ``binlogs undo`` and ``source rejoin --rewind`` share.

With full row images, the binlog has each row as it was before and after a change. So the change can be inverted: an
insert becomes a delete, a delete becomes an insert, and an update swaps its images. Both commands read the
transactions, match their events with the tables' definitions, and compare the server's rows with the images. The server
then applies the inverted events through BINLOG statements. The events are not enough for DDL, for changes in statement
format, or for cascades of foreign keys that are not logged. This package detects those cases.

`transactions` reads events, and refuses those that are not enough, with `maintenance` and `removals`
`tables`       matches a table's definition with its events
`cascades`     finds what foreign keys may have changed outside the binlog
`forms`        the text by which a value in an event and a value in a table are compared
`lookup`       fetches rows by their keys
`applier`      turns `binlog.invert`'s events into statements, and checks the server that is to run them
`obstacles`    the reasons for a refusal

Tests: ``tests/unit/binlog/test_invert.py``, ``tests/integration/rewind/``, ``tests/integration/undo/``.
"""
