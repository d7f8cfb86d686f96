"""Brings a cluster's files to its nodes: ``kingbus config apply``, and the last step of every routine change.

A rollout compares each host's files with the cluster's directory. It refuses to replace files that were edited on the
host, unless the DBA gives ``--overwrite``. Each host checks its new files before any host installs them. The nodes then
reload. If a setting needs a restart, they restart one at a time, the leader last, and only while the others keep the
quorum. A host that was down gets its files when the command is run again.

`rollout`      the order of the steps
`nodes`        finds the nodes, and checks that they are the right cluster
`difference`   compares a host's files with the wanted ones, and with those that were last installed
`delivery`     brings one host its files
`machine`      the commands that run on a host, over SSH
`restarts`     the rolling restart
`ineffective`  handles the edits that a delivery alone would leave without effect

Tests: ``tests/unit/cli/test_apply.py``, ``tests/integration/cli/test_config_apply.py``.
"""
