"""The Raft algorithm, without I/O. Section numbers in this package refer to Ongaro's dissertation.

`core` is the state machine. The `cluster` package gives it storage, time and sockets, and is the interface for the rest
of the node. A single-node cluster runs the same code.

`leadership`     the leader's side: replication, commitment, membership changes and leadership transfer
`configuration`  the members, their roles, and the quorum
`incarnation`    the identity of a data directory, which reveals lost or rolled-back state

Tests: ``tests/unit/raft/`` and ``tests/simulation/``. Each rule needs a scenario there that fails without it.
"""
