"""``kingbus binlogs undo``: take transactions back on the live source, and keep the work that has followed them.

`job`         reads the cluster and logs in; `run` has the steps, and `request` the options
`source`      checks that a server is the cluster's writable source
`mistake`     reads the transactions from the cluster into a file, and cuts them into batches; each is an `origin`
`spare`       gets from a backup the changes that the binlog lacks
`since`       reads the log after them, for earlier undos, XA outcomes and, with `alterations`, DDL
`migrations`  converts the rows to the columns that their tables have now
`matches`     finds them by a search; `column_names` names the columns of old events for that
`choice`      narrows them to chosen kinds and columns; `records` has the savepoints that record the progress
`tables`      what an undo must know about each table; `constraints` has its unique and foreign keys
`groups`      the changes of a batch, column by column
`survey`      compares them with the server's rows, and enters what they would do in the `ledger`
`ledger`      decides which rows are conflicts; `conflicts` lists those
`writer`      changes the rows, with row events or with the statements of `sql`

The package `inversion` has the parts that a rewind uses too.
"""
