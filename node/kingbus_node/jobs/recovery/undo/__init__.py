"""``kingbus binlogs undo``: take transactions back on the live source, and keep the work that has followed them.

The transactions to undo are called the mistake. The job reads their row events from the cluster's binlogs, and checks
every row against the source before it changes any. A row is a conflict if the values to restore were changed again
after the mistake, or if restoring it would break a unique or foreign key. Conflicts stop the job, unless the DBA
chooses to skip them. After a confirmation, the job writes the inverse changes in batches, newest first. The source logs
them like any other transactions, so the replicas follow. Each batch records its progress in the binlog, as the name of
a savepoint, so a second run undoes nothing twice.

These terms recur in all modules:

- An *original* is one transaction of the mistake, and a *part* is its changes to one table.
- A *step* is one change of one row. Steps are numbered in the order of the log, and are undone from the highest down.
- A *chain* is all the steps of one row. It is undone whole, or skipped whole.
- A *piece* is some consecutive steps from one row event, and a *batch* is the pieces that one transaction undoes.
- A *form* is a value as text that can be compared exactly, whether it comes from a row event or from a query.

`job`            reads the cluster and logs in; `run` has the steps, and `request` the options and the result
`source`         checks that a server is the cluster's writable source
`log`            joins the nodes' binlogs with those that only the archive has
`matches`        finds the transactions by a search; `column_names` names the columns of old events for that
`mistake`        reads them into a file, and cuts them into batches; `original` describes each of them
`selection`      decides which of their changes --table and --type select, with triggers and cascades
`spare`          gets from a backup the changes that the binlog lacks, and with `lost_tables` the dropped definitions
`later_log`      reads the log after them, for earlier undos, XA outcomes, `alterations` (DDL) and `former_keys`
`records`        the names of the savepoints in which an undo records its progress
`table_restorer` brings dropped tables and AUTO_INCREMENT counters back, with `ddl`
`dropped_tables` tells from the log which of those tables an earlier run has brought back
`migrations`     converts the rows to the columns that their tables have now
`choice`         narrows them to chosen kinds and columns
`planner`        reads their `tables` and `constraints`, and builds the `plan`, which checks and commits the batches
`groups`         the changes of a batch, column by column; `repeated` finds the keys that several have
`row_check`      compares them with the server's rows, and enters what they would do in the `ledger`
`ledger`         decides which rows are conflicts; `conflicts` lists those, and `report` shows them
`key_updates`    tells whether a missing row was deleted; `remedies` compares the ways past the conflicts
`writer`         changes the rows, with row events or with the statements of `sql`
`advice`         says what to do after a refusal

The package `jobs.recovery.inversion` has the parts that a rewind uses too.

The command is `cli.binlogs.undo`, and on Kubernetes `cli.kubectl.undo`. It shares the options of `cli.binlogs.criteria`
with the search, whose `jobs.recovery.search.columns` selects updates by column.

Tests: ``tests/unit/undo/``, ``tests/integration/undo/``.

- By column or by search: ``tests/integration/undo/test_choices.py``
- DROP and TRUNCATE: ``tests/integration/undo/test_dropped_tables.py``, ``tests/integration/undo/test_spare.py``
"""
