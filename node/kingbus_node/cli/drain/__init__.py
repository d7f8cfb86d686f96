"""``kingbus source drain``, and the shutdown hook that does the same with the server's own client.

`command` has the command, ``hook.sh`` is the hook, and `install_hook` runs ``install.sh`` on the servers' hosts. The
leader's part is `failover.drain`. If the leader cannot drain the server, `jobs.changes.drain` does.

Tests: ``tests/unit/cli/test_drain.py``, ``tests/integration/failover/test_drain.py``.
"""
