"""``kingbus source prepare``: gives the source and the candidates the accounts and settings that a cluster needs.

The nodes need an account that can read the source's binlog. Failover also needs an admin account, GTIDs and the
semi-sync plugin on each server. The job checks all servers before it changes any. It then writes the cluster's files,
creates the accounts, changes the settings that can change online, and logs in as the nodes will. It restarts no server:
it prints the remaining settings for my.cnf or the provider's console. Each run does only the work that is still
missing.

`job`              chooses the kind of `preparation`, which has the order of the steps
`own_source`       the steps for a cluster whose first server is its source; `standby_servers` those for a standby
`sessions`         logs in, and refuses failover where a provider or a group has its own
`configuration`    plans the nodes' configuration; `jobs.cluster_files.kubernetes` turns it into manifests
`standby`          tells a standby, all of whose servers are candidates, from a cluster with its own source
`external_source`  checks a standby's source, and writes ``source.standby``
`short_waits`      the short waits for a failed source, for a new cluster that can rewind its former source
`server_plan`      the settings that one server lacks
`same_behaviour`   the differences from the source that need a restart or a decision
`row_format`       binlog_format = ROW for all servers, and the parallel apply that depends on it
`console`          the changes that need a provider's console, in that provider's words
`accounts`         the cluster's accounts, which with failover are created on each server
`shared_account`   the nodes' account without failover
`members`          the other servers that may become the primary without Kingbus's failover
`account_log`      changes an account through the source's binlog
`failover_advice`  warns of accounts that weaken a failover
`gtid_mode`        the steps that turn GTIDs on while the servers run
`gtid_replicas`    finds the replicas that must take those steps too
`gtid_obstacles`   the reasons not to turn GTIDs on
`auto_position`    switches a candidate from file positions to GTIDs

Tests: ``tests/unit/prepare/``, ``tests/integration/prepare/``, ``tests/integration/docs/test_failover_manual.py``.

- Turning GTIDs on: ``tests/integration/prepare/test_running_cluster.py``
"""
