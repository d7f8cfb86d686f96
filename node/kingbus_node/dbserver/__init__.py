"""The shared code that reads and changes a MySQL or MariaDB server. The packages above decide what to do.

`dialect`       how a flavor and version spells each statement, and what it can do; pure
`client`        the connection and its login, and binlog dumps
`create_table`  the parser of SHOW CREATE TABLE, over `sql_words`; it and `facts.tables` describe `columns`; pure
`facts`         one reader for each fact about a server
`comparison`    a server's transactions against the log's; pure
`fingerprints`  the checksums and digests that prove a copy right
`behaviour`     the settings and objects that make a copy answer as the source does
`executor`      sends changes, or in a dry run records them
`managed`       the nodes' admin session on the source and its candidates: polling, fencing and promotion
`dba`           a command's session with the DBA's account

The other modules are small tasks that several packages share. Among them:

`negotiation`      the statements that a replica sends before a dump
`prefetch`         sends the queries of several readers in one round trip
`markers`          the marks that a command leaves on a server whose data must not be relied on
`object_errors`    tells an error about one object or row from one that must stop a dump or a load
`write_hold`       briefly holds up the writes to a table, for ``replicas verify``
`parallel_apply`   the settings for parallel apply; pure
`parallel_safety`  the formats, releases and modes in which that gives the source's rows; pure
`parallel_change`  the statements that set those, and the record of the change
`chosen_settings`  tells which of those settings the DBA has set explicitly
`cascades`         keeps MySQL 8 from skipping the cascades of foreign keys after a restart

Tests: ``tests/unit/dbserver/``, ``tests/integration/dbserver/``.

- Parallel apply: ``tests/unit/dbserver/test_parallel_apply.py``, ``tests/integration/dbserver/test_parallel_setup.py``,
  ``tests/integration/prepare/test_keeping_pace.py``
- Cascades: ``tests/integration/dbserver/test_cascades.py``
"""
