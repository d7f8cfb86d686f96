"""Changes the cluster's passwords and its token while they are in use: ``kingbus passwords``.

`changes` has the jobs, and `rotation` their steps. `inventory` finds the secrets in the cluster's files, `progress` is
what is resumed, `nodes` reaches the running nodes, `accounts` changes the accounts on the servers, and `channels` the
passwords with which replicas log in.
"""
