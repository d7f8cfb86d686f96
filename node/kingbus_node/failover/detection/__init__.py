"""Finds out that the source has failed. `failover.faults` judges the evidence.

`automatic`           starts the failover
`outage_watch`        asks the other nodes whether they reach the source
`source_watch`        tells a crash from a shutdown, with `dbserver.managed.crashes`
`shutdown_witnesses`  asks the other voters whether they have seen a shutdown
`host_watch`          finds a host that is down

`source.commit_progress` tells whether commits finish. Tests: ``tests/unit/failover/test_faults.py``,
``tests/integration/failover/test_outages.py``, ``tests/integration/failover/test_crashed_source.py``,
``tests/simulation/failover/test_hosts.py``.
"""
