"""Whether a copy answers an application's statements as the source does, given the same rows.

`variables`    which global variables may differ, need a restart, or exist only in some releases; pure
`read`         reads a server's `store.behaviour.Behaviour`
`definitions`  reads the statements that create its objects on a copy
`compare`      lists the differences between two servers; pure
`carry`        the statement or the line for my.cnf that gives a copy the source's value; pure

Tests: ``tests/unit/dbserver/test_behaviour.py``, ``tests/integration/dbserver/test_behaviour.py``.
"""
