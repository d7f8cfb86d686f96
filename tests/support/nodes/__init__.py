"""Kingbus nodes as processes, parts of a node in the test's own process, and ways to observe them.

For Raft clusters with a network that can be cut, see `clusters`.

`processes`         a node or a cluster of nodes as processes, with faults
`keys`              ready-made RSA keys and certificates, so that a node need not generate them
`status`            reads and waits for the status of a node's source
`usage`             the memory and CPU usage of a node or a command
`ingest`            a source reader and a log in the test's own process
`connection_table`  enters dumps into a supervisor's connection table
"""
