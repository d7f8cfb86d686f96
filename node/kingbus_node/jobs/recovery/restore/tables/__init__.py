"""``restore --into --table``: a restore of some tables, whose replay goes through a table filter.

A table's rows can depend on other tables in ways that its own events do not show, as through a cascading foreign key.
So the command first reads the backup's definitions and the log, to find the tables that the chosen ones need. It loads
and replays those too, and drops them at the end. The server has only part of the data, so it gets a mark that keeps it
from being promoted, copied or backed up.

`clauses`       foreign keys, sequences and the reach of stored programs, from a statement's text; pure
`dependencies`  follows the schema through the log, and notes which table needs which; pure
`selection`     the tables to load and the filter to replay with, or a refusal; pure
`survey`        reads a backup and a log for those two
`server`        drops the other tables, and records the result on the server

The filter is a `binlog.filtering.tables.ReplayFilter`.

Tests: ``tests/unit/restore/test_table_selection.py``, ``tests/integration/restore/test_restore_tables.py``.
"""
