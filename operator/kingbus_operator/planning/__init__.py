"""The operator's decisions, `plan` and `status`. They are pure: no network, clock or randomness.

`observed`  the input: what the operator has read about a cluster
`plan`      the rules, and the changes that can run at any time
`steps`     the disruptive changes, of which a plan has at most one; `sizing` and `quorum` say what is allowed
`server_updates` the restarts of the database servers, if the spec asks for them
`placement` where the pods run, and what the cluster survives; `spread` says when each pod needs its own host
`actions`   the output, which the shell executes
`status`    the status, its `conditions` and the Events

To report something that an administrator must fix, add a ``Problem`` to the plan or to the observation. It appears in
the condition Degraded, with its code as the reason.
"""
