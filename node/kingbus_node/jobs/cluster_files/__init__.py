"""The files of a cluster, in a directory or a BinlogCluster, and their way to the nodes. Start at `files`.

A cluster's configuration, passwords and keys are kept in one place, and the nodes get copies. On hosts, that place is a
directory with the shared files and a subdirectory for each host. On Kubernetes, it is the BinlogCluster and its
Secrets, which this package presents as the same files. A job reads the files, edits them in memory, and applies the
result: over SSH on hosts, or by updating the Secrets and the spec.

`files`            a cluster's files, and a job's pending changes to them
`location`         hides from a job where the files are kept
`layout`           the split into shared files and each host's own
`merge`            merges the edits that were made in both of those places
`yaml_edit`        changes a YAML file without losing its comments
`zones`            edits ``placement.zones``, and finds the entries that name nothing
`setup`            writes the directories of new hosts
`apply`            delivers the files to the hosts
`kubernetes`       converts between the files, and a BinlogCluster with its Secrets
`spec_rollout`     applies a job's changes on Kubernetes
`helm_release`     names the values to set instead, if Helm owns the BinlogCluster
`spec_read_token`  the read-only token of a BinlogCluster

Tests: ``tests/unit/prepare/``, ``tests/compatibility/test_released_directory.py``.
"""
