"""``kingbus demo`` (start at `scenario`), and the servers, nodes and workloads that it shares with the tests.

`leader_loss`  the default demo, in which the cluster loses its leader
`failover`     ``--failover``: kills the source while clients are writing
`recovery`     ``--restore``: makes two mistakes, and recovers from each

Tests: ``tests/unit/demo/``, ``tests/integration/cli/test_demo.py``.
"""
