"""Where things run. `failover.places` has the stated hosts and zones.

`hosts`        observes which members share a host
`survival`     decides which losses the cluster survives; pure
`placement`    puts that into the status
`leader_zone`  decides when the leadership moves to the source's zone, and `leader_mover` moves it

Tests: ``tests/unit/failover/test_survival.py``, ``tests/unit/failover/test_leader_zone.py``,
``tests/integration/failover/test_placement.py``, ``tests/integration/failover/test_staying_near.py``.
"""
