"""A standby, and its external source. `failover.switching` has the takeover and the hand-over.

`standby`         decides whether the cluster can take over; pure
`external_watch`  polls the external source
`end_of_writes`   the steps that stand in for fencing it
`next_steps`      the advice after a takeover or a hand-over; pure
`lost_region`     decides about a cluster that hands over after the other one has taken over without it; pure

Tests: ``tests/unit/failover/test_standby.py``, ``tests/integration/standby/``.
"""
