"""Polls and administers the managed servers: the source and the candidates for promotion.

A server is fenced, read-only or writable. MySQL is fenced with ``offline_mode``. MariaDB has no equivalent, but a
failing statement in ``init_connect`` disconnects every client that lacks CONNECTION ADMIN before it can read anything.

A leader may be paused after deciding on a change, and another node may be elected meanwhile. So changes are sent in one
batch with a guard statement, which fails once a deadline has passed on the server's own clock.

`base`                   fencing, semi-sync and replication; `mysql` and `mariadb` have each flavor's statements
`polling`                reads a server's state
`requirements`           the safety rules for a source or a candidate; pure
`crashes`                tells a crash from a shutdown
`privileged_clients`     finds the applications that pass the fence
`quick_skips`            finds a transaction that a replica skipped between two polls
`repeated_transactions`  finds a transaction that a MariaDB replica has applied twice

Tests: ``tests/unit/dbserver/test_managed_server.py``, ``tests/integration/failover/``. The package `failover` lists its
tests by subject.
"""
