"""The replica side: reads the binlog of one MySQL or MariaDB server, and proposes it to the Raft log.

The connection and the framing of a dump are in `dbserver.client`. The main modules here, from the wire up:

`checks`      the checks before a dump, and their result (`SourceInfo`); some use an `extra_dump`
`batch`       packets -> log entries, cut at transaction boundaries, with positions checked; it does no I/O
`resume`      chooses the dump that continues the log, or refuses the source (`gtid_gaps`, `gtid_reuse`)
`group_members`, `galera_drift`: when a member of a group may continue the log
`history`     checks, outside that dump, that the source's binlog is still the one in the log
`connector`   logs in to one endpoint, runs the checks, and requests the dump
`dump`        reads one dump into the log (`proposal_queue`, `acknowledger`); once caught up, in the Raft loop (`live`)
`status`      the state of the connection, the lag and the counters
`reader`      the thread that runs all of this: chooses the endpoint, and retries

Beside those:

`other_replicas`   decides whether `acknowledger` leaves semi-sync to the source's other replicas
`statement_marker` records where a MariaDB log has changes in statement format
`alteration_marker` records the tables that DDL may have filled with other rows on each server
`commit_progress`  decides from the samples of `commit_monitor` whether the source's commits finish; pure
`names`            the names of binlog files
`settings`         the source settings in the cluster metadata, and the changes that need a new connection
`variables`        reads the source's system variables

Tests: ``tests/unit/source/``, ``tests/integration/source/``.

- The progress of commits: ``tests/unit/source/test_commit_progress.py``
- File names and positions: ``tests/unit/source/test_names.py``, ``tests/integration/serve/test_snapshot_positions.py``
"""
