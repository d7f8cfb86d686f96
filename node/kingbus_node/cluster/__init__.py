"""The sockets, threads and storage that run the Raft core. Start at `cluster` (the interface) and `loop`.

`bootstrap`          creates a cluster
`membership`         adds and removes members, and transfers the leadership
`transport`          the connections between nodes
`rpc`                calls between nodes, outside Raft
`forwarding`         forwards commands to the leader
`repair`             repairs corruption in this node's log
`log_transfer`       copies the leader's log to a node whose own is empty or too old
`filtered_replicas`  the record of the servers that may lack rows, and the advice for them

Tests: ``tests/unit/cluster/``, ``tests/integration/cluster/``, and for Raft ``tests/simulation/``.

- Repair: ``tests/integration/cluster/test_corruption_repair.py``
"""
