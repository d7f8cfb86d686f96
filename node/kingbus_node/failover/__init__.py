"""Switchover and failover: promotes another server to be the source. Start at `controller`, then `switching.promotion`.

`controller`         the rules that keep a promotion from losing a commit
`observation`        one immutable view of the servers and the log, from which each decision is made
`sources`            a type for the cluster's own source, and one for a standby's
`topology`           access to the managed servers, as they are added and retired
`faults`             judges the source, and whether applications are routed to it; pure
`decisions`          decides what to do to the source, and which server replaces it; pure
`choice`             ranks the candidates; pure
`proof`              the verdict whether a candidate is a faithful copy, on the evidence of `cluster.proofs`; pure
`replica_decisions`  decides whether each other server is fenced or read-only; pure
`reconciler`         carries out the decisions while no promotion runs
`history`            the records of the last promotion, and of the sources that have yet to rejoin
`outlook`            what status says of all this. `estimate` predicts the duration of a failover
`drain`              acts on the mark of `dbserver.facts.drain`, which says that a server is about to stop
`purge`              purges the servers' own binlogs, as `purge_decisions` says

`rejoin_decisions` and `comparison_decisions` decide what `healing` does without a command. The subpackages are:

`polling`    reads the servers
`detection`  finds out that the source has failed
`switching`  changes the source
`drift`      notices candidates that may lack rows
`external`   a standby, and its external source
`reads`      the address for reads
`sites`      where things run

Applications that pass the fence: `dbserver.managed.privileged_clients` finds them, `fenced_writes` notices their
commits, and `jobs.changes.prepare.failover_advice` warns of their accounts.

Tests: ``tests/unit/failover/``, ``tests/simulation/failover/``, ``tests/integration/failover/``.
"""
