"""``kingbus candidates``: adds a failover candidate to a running cluster, or retires one.

A candidate is a replica that Kingbus may promote to be the source. Adding one inspects the server, gives it the
accounts and settings for failover, and fills it with a copy if it is empty. The job then lists the server in the nodes'
configuration, makes sure that it replicates from the cluster, and waits until the leader reports that it can be
promoted. Retiring closes the server to writes first, and then removes it from the configuration, so that it is never
both writable and unwatched. A server that cannot be reached is only removed.

`add`             ``candidates add``; `replacement` empties the server for ``--replace``
`preferences`     edits a server's zone and priority, and whether it is manual-only
`fill`            fills an empty server that is already listed, for the operator's ``failover.autoFill``
`tune`            ``candidates tune``, which sets up parallel apply
`retire`          ``candidates retire``
`turn_off`        ``failover off``
`retired_server`  leaves a server in a safe state when failover stops managing it

Tests: ``tests/integration/prepare/test_running_cluster.py``, ``tests/integration/prepare/test_keeping_pace.py``,
``tests/integration/docs/test_failover_manual.py``.
"""
