"""Brings a former source back as a replica without a command, as ``source.failover.rejoin`` allows.

`healer`          the leader's thread, which records each of `failover.rejoin_decisions` and carries it out
`rewind_process`  runs a rewind in a child process, which is `jobs.recovery.rewind.automatic`
`calls`           the protocol between the two processes
`errant_files`    keeps the errant transactions of such a rewind in the archive or on the nodes

`failover.history` has the records, and `cli.source_errant` shows the saved transactions.

Tests: ``tests/unit/healing/``, ``tests/integration/failover/test_healing.py``.
"""
