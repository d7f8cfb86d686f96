"""``kingbus replicas verify``: compares two running servers under writes, and changes the data of neither.

The job waits until both servers have all that the source had, and reads their definitions and the checksums of their
rows, without a lock. Whatever is equal is proven. A difference may only be a write that one server has seen first, so
it is read again. Rows count as different only if they still differ in snapshots that began while the source briefly
held up writes to them. A definition counts only if the source ran no such DDL between two readings. The cluster records
a candidate's result, and does not promote one that differs.

`replica`      what ``replicas verify`` does before and after the comparison
`candidates`   runs that for each failover candidate
`automatic`    the comparison that the leader runs by itself
`compare`      the order of the steps
`servers`      the sessions, and snapshots on both servers at a position of the source
`survey`       reads everything once, without a lock, and collects the suspects
`definitions`  settles suspect definitions
`rows`         settles a table's suspect key ranges
`counters`, `time_zones`  compare what no snapshot holds still, at the end
`scope`, `accounts`, `verdict`  what to compare, the accounts that may differ, and the result

`dbserver.write_hold` holds up the writes, and `cli.replicas_verify` prints the result.

Tests: ``tests/integration/replicas/test_verify_replica.py``, ``tests/unit/copies/test_verify_scope.py``.
"""
