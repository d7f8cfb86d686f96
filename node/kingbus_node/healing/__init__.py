"""The leader's long jobs: it rejoins former sources, as ``source.failover.rejoin`` allows, and compares servers.

`healer`          the leader's thread, which records each of `failover.rejoin_decisions` and carries it out
`rewind_process`  runs a rewind in a child process, which is `jobs.recovery.rewind.automatic`
`calls`           the protocol between the two processes
`errant_files`    keeps the errant transactions of such a rewind in the archive or on the nodes

`comparer` carries out `failover.comparison_decisions` in the same thread. Its child process is
`jobs.copies.verify.automatic`, and `comparison_calls` the protocol. `job_runner` runs both kinds of process.

`failover.history` has the records, and `cli.source_errant` shows the saved transactions.

Tests: ``tests/unit/healing/``, ``tests/integration/failover/test_healing.py``.
"""
