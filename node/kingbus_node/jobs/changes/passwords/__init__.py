"""Changes the cluster's passwords and its token while they are in use: ``kingbus passwords``.

`rotation` has the steps, `inventory` finds the secrets in the cluster's files, `progress` is what is resumed,
`accounts` changes the accounts on the servers, and `channels` the passwords with which replicas log in.
"""
