"""The replica side: reads the binlog of one MySQL or MariaDB server, and proposes it to the Raft log.

The main modules, from the wire up:

`errors`      error classes, by whether a retry helps or an administrator must act
`connection`  handshake, TLS, login and statements (with PyMySQL); the only module that touches PyMySQL's socket
`checks`      the queries and checks before a dump, and their result (`SourceInfo`); some use an `extra_dump`
`requests`    encodes the commands that start a dump, and semi-sync acknowledgements
`link`        the raw socket of a dump: non-blocking reads, and waits that another thread can interrupt
`framing`     received bytes -> whole packets in their stored form, without semi-sync prefixes
`batch`       packets -> log entries, cut at transaction boundaries, with positions checked
`resume`      chooses the dump that continues the log, or refuses the source (`gtid_gaps`, `gtid_reuse`)
`history`     checks, outside that dump, that the source's binlog is still the one in the log
`connector`   logs in to one endpoint, runs the checks, and requests the dump
`dump`        reads one dump into the log (`proposal_queue`, `acknowledger`); once caught up, in the Raft loop (`live`)
`status`      the state of the connection, the lag and the counters
`reader`      the thread that runs all of this: chooses the endpoint, and retries

`requests`, `framing` and `batch` do no I/O.
"""

from __future__ import annotations
