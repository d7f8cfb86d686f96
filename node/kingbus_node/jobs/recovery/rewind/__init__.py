"""``kingbus source rejoin --rewind`` and ``--rebuild``: undo a server's last transactions exactly, or replace its data.

After a failover, the former source can have errant transactions: it has committed them, but the cluster never got them.
It cannot be a replica until they are gone. A rewind reads them from the server's binlog, tries the undo and rolls it
back, and saves them to a file. It then undoes them in one unlogged transaction, and removes their GTIDs. The server
catches up from the cluster, and the affected tables are compared with the source's. If the transactions cannot be
undone exactly, as after DDL, the rewind is refused. The DBA can then rebuild the server from a new copy.

`rejoin`            the job
`steps`             the two commands, up to the point at which the server's data is right
`automatic`         the process in which the leader runs a rewind by itself
`joining`           their common end: the server gets its GTIDs, catches up, and is handed to the leader
`source_comparison` compares the `affected` tables with the source, once the server has caught up
`new_copy`          the data of a rebuild, in which the nodes' accounts get their present passwords
`discarding`        names the data that only the server has, and refuses to delete any that is in no binlog
`progress`          the record from which an interrupted command continues
`returning_server`  the server's state and role, and how its writes are stopped
`errant`            reads the errant transactions from its binlog
`undo`              checks and undoes them, with `transactions`, `compare` and the package `jobs.recovery.inversion`

Tests: ``tests/unit/rewind/``, ``tests/integration/rewind/``, ``tests/integration/failover/test_rewinding.py``,
``tests/integration/failover/test_rebuild.py``.
"""
