"""Changes the source, and makes the former one a replica.

`promotion`       a switchover or a failover. Start here
`takeover`        a standby's takeover, and `hand_over` the way back
`steps`           lists the steps of each, for a real run and for `dry_run`
`same_behaviour`  makes sure that the next source behaves as the last one did
`rejoin`          makes a former source a replica, and `repoint` moves a replica to another node

Tests: ``tests/simulation/failover/test_promotion.py``, ``tests/simulation/failover/test_takeover.py``,
``tests/simulation/failover/test_hand_over.py``.
"""
