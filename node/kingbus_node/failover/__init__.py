"""Switchover and failover: promotes another server to be the source. Start at `controller`, then `promotion`.

`controller`         the rules that keep a promotion from losing a commit
`observation`        one immutable view of the servers and the log, from which each decision is made
`decisions`          decides what to do to the source, and which server replaces it; pure
`choice`             ranks the candidates; pure
`replica_decisions`  decides whether each other server is fenced or read-only; pure
`reconciler`         carries out the decisions while no promotion runs
`promotion`          the steps of a switchover or a failover
`topology`           access to the managed servers, as they are added and retired
`rejoin`             makes a former source a replica
`rejoin_decisions`   decides whether `healing` does that without a command; pure
`history`            the records of the last promotion, and of the sources that have yet to rejoin

`dbserver.managed` polls and fences the servers. Tests: ``tests/unit/failover/``, ``tests/simulation/failover/``,
``tests/integration/failover/``.

Detecting a failed source. `faults` judges the source and whether applications are routed to it, in pure functions, and
`automatic` starts the failover. `outage_watch` asks the other nodes. `source_watch` tells a crash from a shutdown, with
`dbserver.managed.crashes`, `shutdown_witnesses` asks the other voters about that, and `host_watch` finds a host that is
down. `source.commit_progress` tells whether commits finish.
Tests: ``tests/unit/failover/test_faults.py``, ``tests/integration/failover/test_outages.py``,
``tests/integration/failover/test_crashed_source.py``, ``tests/simulation/failover/test_hosts.py``.

Whether a candidate is a faithful copy. `proof` has the verdict, and `cluster.proofs` its evidence on the rows.
`comparison_decisions` decides which server `healing` compares next, in pure functions. `behaviour_watch` reads each
server's behaviour and carries the source's settings, and `same_behaviour` does that in a promotion. Tests:
``tests/unit/failover/test_proof.py``, ``tests/simulation/failover/test_proof.py``,
``tests/integration/failover/test_proof.py``.

Candidates that may lack rows. `observation` has the signs, and `doubts` enters them in the record of
`cluster.filtered_replicas`. The signs come from `failed_transactions`, `missing_databases`,
`dbserver.managed.quick_skips` and `dbserver.managed.repeated_transactions`. Tests:
``tests/unit/failover/test_doubts.py``, ``tests/integration/failover/test_lived_in_servers.py``,
``tests/integration/failover/test_crashes_and_errors.py``.

Unsafe parallel apply. `parallel_hazards` finds it, in pure functions, and `parallel_guard` ends it where the setting is
Kingbus's own. Tests: ``tests/unit/failover/test_parallel_hazards.py``,
``tests/integration/failover/test_unsafe_parallel_apply.py``.

`sources` has a type for the cluster's own source, and one for a standby's. `steps` lists the steps of each way to
change the source.

`fence_watch` reads whether a server has the shutdown hook, and whether a source's applications would pass its fence.

Applications that pass the fence. `dbserver.managed.privileged_clients` finds them, `fenced_writes` notices their
commits, and `jobs.changes.prepare.failover_advice` warns of their accounts. Tests:
``tests/integration/failover/test_rewinding.py``, ``tests/integration/prepare/test_failover_advice.py``.

The duration of a failover. `estimate` predicts it, in pure functions, from the apply rate that `backlog` measures.
Tests: ``tests/unit/failover/test_estimate.py``.

The leader's zone. `leader_zone` decides when the leadership moves to the source's zone, in pure functions, and
`leader_mover` moves it. Tests: ``tests/unit/failover/test_leader_zone.py``,
``tests/integration/failover/test_staying_near.py``.

The address for reads. `read_decisions` chooses the replicas, in pure functions, and `read_router` records the choice.
`applied_lag` and `log_lag` measure the lag, and `read_capacity` finds the replicas that are running out of connections.
On Kubernetes, `kube.read_service` publishes the result. Tests: ``tests/unit/failover/test_reads.py``,
``tests/integration/failover/test_reads.py``.

Where things run. `places` has the stated hosts and zones, and `hosts` observes the other hosts. `survival` decides
which losses the cluster survives, in pure functions, and `placement` puts that into the status. Tests:
``tests/unit/failover/test_hosts.py``, ``tests/unit/failover/test_survival.py``,
``tests/integration/failover/test_placement.py``.

The servers' own binlogs. `purge_decisions` decides which files may go, in pure functions, and `purge` purges them.
Tests: ``tests/unit/failover/test_purge.py``, ``tests/integration/failover/test_purge.py``.

A standby. `standby` decides whether it can take over, in pure functions, from the polls of `external_watch`. `takeover`
and `hand_over` have the commands, `next_steps` their advice, and `end_of_writes` the steps that stand in for fencing.
`lost_region` decides about a cluster that hands over after the other one has taken over without it. Tests:
``tests/unit/failover/test_standby.py``, ``tests/simulation/failover/test_takeover.py``,
``tests/simulation/failover/test_hand_over.py``, ``tests/integration/standby/``.

Draining. `drain` acts on the mark of `dbserver.facts.drain`, which says that a server is about to stop. The command and
the shutdown hook are in `cli.drain`. Tests: ``tests/unit/failover/test_drain.py``,
``tests/integration/failover/test_drain.py``.
"""
