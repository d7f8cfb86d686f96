"""Searches binlogs for the transactions that changed certain tables. It runs in the CLI's process, never in a node.

``kingbus binlogs search`` tells a DBA which transactions made a mistake, so that an undo or a restore can name them. It
reads the binlogs from the nodes or from the archive, and selects changes by time, table, kind and column. It reports
each match as it finds it, because there may be more than memory holds. It also reports gaps in the binlogs, where a
match may have been missed.

`job`      the request and the result; the job is `jobs.recovery.undo.source_search`, its command `cli.binlogs.search`
`model`    the criteria and the results
`cluster`  reads the nodes' binlogs
`archive`  reads the archived binlogs
`search`   runs the search, and tracks how much of the range it has covered
`scanner`  finds the matching transactions in a run of events
`columns`  selects the updates that have changed certain columns
`cascades` finds the searched tables that a foreign key may have changed
`spool`    keeps the events of a match until its rows are shown

`binlog.rows` and `binlog.values` decode the rows, and `binlog.changed_tables` finds the tables of a statement.

Tests: ``tests/unit/search/``, ``tests/integration/cli/test_binlogs_search.py``.
"""
