"""The Raft algorithm, without I/O. Section numbers in this package refer to Ongaro's dissertation.

`core` is the state machine. The `cluster` package gives it storage, time and sockets, and is the interface for the rest
of the node. A single-node cluster runs the same code.
"""
