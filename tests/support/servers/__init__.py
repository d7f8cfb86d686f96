"""Real database servers that are set up in a special way, and what a DBA does directly on a server.

An ordinary server comes from the pool in `testbeds.fixtures`. The servers build on ``kingbus_node.demo``, and
``make servers`` fetches them.

`stock`            servers with the replication settings that a package installs
`mysql56`          MySQL 5.6, the oldest server that is still obtainable
`groups`           a MySQL replication group and a MariaDB Galera cluster
`providers`        imitations of managed services
`operators`        imitations of database operators
`keyring`          MySQL servers that can encrypt their tables and binlogs
`semi_sync`        sources whose semi-sync wait practically never times out
`slow_clock`       sets a server's clock back, with a preloaded library
`account`          the nodes' account on the source, as the data of a Kubernetes Secret
`backup_accounts`  accounts with exactly the privileges that the manual grants for backups
`query_accounts`   the account that ``kingbus users add --query-as`` creates
`backups`          logical backups that are taken without Kingbus, and servers that are restored from them
`domains`          writes to MariaDB GTID domains, and deletes them
`switching`        promotes, resets, purges or restores a server by hand, and waits for a refused replica
"""
