"""Work on a server with the DBA's account, from a command.

`session`         the DBA's session on a server
`privileges`      the privileges that each job needs
`settings`        the global settings for an exact load and replay
`channel`         a server's replication channel, or the temporary one of a restore
`credentials`     the statements that change an account's password while it is in use
`drain`           drains a server without the cluster
`parallel_setup`  the steps with which a command sets up parallel apply
`sql_dump`        writes the SQL of a dump

Tests: ``tests/unit/dbserver/``, ``tests/integration/dbserver/``, and those of the `jobs` that use each module.
"""
