"""Updates Services from the pod (start at `leader_service`), without the operator or a Kubernetes package.

`leader_service`  points the leader Service at the leader's pod
`source_service`  points the source Service at the server that takes writes
`read_service`    points the read Service at the replicas that take reads, or else at the source
`prestop`         the ``preStop`` hook, in which a leader transfers the leadership
`read_token`      gives a node in a pod its read-only token

Tests: ``tests/unit/kube/``, ``tests/operator/test_leader_service.py``, ``tests/operator/test_source_service.py``,
``tests/operator/test_read_token.py``.
"""
