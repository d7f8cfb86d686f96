"""``binlogs undo --spare``: get from a backup the row changes that the binlog lacks.

The binlog lacks the old rows of a DROP, a TRUNCATE, a change in statement format, or an unlogged cascade of a foreign
key. So the affected tables are restored on a spare server to just before such a transaction, and the spare then applies
it. The difference between the two states of a table stands in for the transaction's row events, and the undo goes on as
usual. The difference stays on the spare, so a second run restores nothing.

`steps`           decides what to do on the spare, and gives the differences to the `Mistake`
`incomplete`      finds the transactions of which the binlog has only a part
`affected_tables` finds the tables that each of those can have changed, by the schema of its time
`restore`         restores those tables, and stops the replay before and after each transaction
`definers`        stands in for the accounts under which their triggers run
`comparison`      the SQL that keeps a table's rows, finds the changed ones, and logs them in the spare's binlog
`sessions`        the sessions that run it
`series`          reads the binlog of many cascading transactions, whose tables are compared only once
`tracing`         divides that one difference between those transactions
`record`          describes the differences that a spare has
`images`          reads their rows from its binlog
`ordering`        pairs the old and new rows, and puts the changes into an order that unique keys allow

Tests: ``tests/integration/undo/test_spare.py``, ``tests/integration/undo/test_spare_series.py``.
"""
