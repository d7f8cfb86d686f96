"""Copies a server's data into another server, proves the copy, and points it at a log.

A new replica, a restore and a rebuild all begin with a copy of the data at a known position in the binlog. The copy is
a dump or a MySQL clone, from a backup or from a running server, the donor. ``replicas add`` inspects the new server,
fills it, starts replication from the cluster, and waits until it has caught up. A loaded dump is compared with the
fingerprints (checksums) that were taken with it, and a clone of a running server with its donor. A server that differs
gets a mark, which keeps it from being promoted or copied. Each step is recorded in a journal on the server, so the same
command continues after an interruption.

Adding a replica:

`add`              the job
`replica_plan`     the ways to fill a server, each as a type
`replica_planner`  checks the server, and chooses one of them
`replica_backup`   chooses the backup for it, with `backups`
`replica`          the steps

In a standby cluster:

`sources`            the cluster's own source and an external one, each as a type
`logins`             chooses the login for the external source, which never gets the DBA's
`standby`            checks that source
`external_accounts`  puts that source's accounts beside the server's own

Taking a dump, whose SQL `dbserver.dba.sql_dump` writes:

`dump`        takes a consistent snapshot at a known position
`dump_watch`  watches for DDL and other changes outside that snapshot
`dump_ddl`    decides whether a statement affects the dump; pure

Filling a server:

`fill_target`    the server that is filled, and what it keeps of its own
`fill`           loads a dump under temporary settings, and proves the result
`load`           the load itself, with the package `loading`
`clone`          fills a server with MySQL's clone plugin
`journal`        the record of unfinished work
`readable`       makes sure that a backup can be read before a server is changed for it
`dump_contents`  reduces a dump to the chosen tables
`whole_tables`   finds the tables that an interrupted load can keep
`inventory`      records the objects that Kingbus has loaded, and may therefore delete
`own_parts`      the accounts and plugins that a server keeps when its data is replaced
`source_setup`   finds out how the source behaves, and `same_behaviour` gives the server those settings and objects
`plugins`        installs plugins; `plugin_settings` avoids MySQL's deadlock during that

Proving a copy:

`proof`      compares a new copy with its original
`fill_proof` tells the cluster of that, which spares the leader a comparison
`marking`    sets and removes the marks of `dbserver.markers`
`verify`     compares two running servers
`history`    proves that a server belongs to this cluster, where its GTIDs cannot tell
`time_zone`  keeps a server's time zone from changing the result of a replay

Tests: ``tests/unit/copies/``, ``tests/integration/replicas/``, and for dumps ``tests/integration/backup/``.

- Proofs and marks: ``tests/integration/replicas/test_copy_comparison.py``
- Interrupted loads: ``tests/integration/restore/test_continued_load.py``
- History and time zones: ``tests/integration/restore/test_right_server.py``,
  ``tests/integration/restore/test_same_replay.py``
- Plugins: ``tests/integration/prepare/test_plugins.py``
"""
