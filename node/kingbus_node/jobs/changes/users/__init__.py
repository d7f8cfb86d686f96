"""``kingbus users``: the nodes' users, and the accounts on the source under which their queries run.

Replicas and CDC tools log in to the nodes as users that are listed in the cluster's files. A tool that also takes a
snapshot needs an account on the source, to which the nodes pass its queries. With ``--query-as``, adding a user first
sets up that account, which may read only the tables that the user's filter allows. The job then delivers the files to
the nodes, and tries the login. Removing a user ends its connections, and drops the account if Kingbus created it and no
other user has it.

`changes`         the steps that add and remove a user
`entries`         the users in a cluster's directory, and their password files
`grants`          the privileges that match a table filter; pure
`query_as`        decides whether an account on the source is Kingbus's to change
`source_account`  makes, checks and drops that account, through `jobs.changes.prepare.account_log`
`logins`          logs in to the nodes, and through them to the source

Tests: ``tests/unit/users/``, ``tests/integration/users/``.
"""
