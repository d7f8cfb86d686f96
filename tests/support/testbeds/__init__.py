"""Servers and nodes that are put together for a test, and the pool that owns their processes.

Start with `fixtures` and `chain`, which most integration tests use. Failover and table filters have their own test
beds, in `failover.testbed` and `filters.testbed`.

`fixtures`        the fixtures ``pool`` and ``module_pool``, which own servers, nodes and proxies
`chain`           a source, one node, and the node's replicas
`cluster_chain`   the same with several nodes
`followed_group`  a node that follows a replication group behind one address
`compare_files`   compares the binlogs of a chain's node and source, byte for byte
`proxy`           a TCP proxy that can cut a connection after a chosen byte
`long_runs`       a pool and progress output for stress runs and benchmarks, outside pytest
"""
