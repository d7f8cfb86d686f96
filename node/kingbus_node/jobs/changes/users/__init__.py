"""``kingbus users``: the nodes' users, and the accounts on the source under which their queries run.

- `changes`: the jobs that add and remove a user
- `entries`: the users in a cluster's directory, and their password files
- `grants`: the privileges that match a table filter (pure)
- `query_as`: decides whether an account on the source is Kingbus's to change
- `source_account`: makes, checks and drops that account
- `logins`: logs in to the nodes, and through them to the source
"""
