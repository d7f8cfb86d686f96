"""Changes the cluster's passwords and tokens while they are in use: ``kingbus passwords``.

Clients cannot all change a password at the same moment, so the old and the new one are both valid for a while. A
rotation stores the new secret in the cluster's files, and makes the servers and the nodes accept both. It then switches
the clients that it can reach: the nodes, and the replicas' channels. Last, it discards the old secret. If a client may
still need that, it stays valid until the DBA runs ``passwords discard``.

`changes`           the jobs
`rotation`          their steps
`inventory`         finds the secrets in the cluster's files
`progress`          the record from which an interrupted rotation continues
`nodes`             reaches the running nodes, which accept both secrets through `util.rotating`
`accounts`          changes the accounts on the servers, with the statements of `dbserver.dba.credentials`
`channels`          changes the passwords with which replicas log in
`first_read_token`  gives a running cluster its first read-only token

Tests: ``tests/unit/passwords/``, ``tests/integration/passwords/``.
"""
