"""The address for reads. On Kubernetes, `kube.read_service` publishes the result.

`read_decisions`  chooses the replicas, by the lag that `log_lag` measures; pure
`read_capacity`   finds the replicas that are running out of connections
`read_router`     records the choice
`stale_readers`   ends the sessions on a replica that has left the address

Tests: ``tests/unit/failover/test_reads.py``, ``tests/integration/failover/test_reads.py``.
"""
