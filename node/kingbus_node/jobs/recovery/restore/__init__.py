"""Restores a server, or some of its tables, from an archive.

`target`         where a point-in-time recovery stops
`served_log`     serves the archived binlogs up to there, without a cluster
`plan`, `into`   ``restore --into``: its checks, and its steps
`tables`         ``restore --table``
`verify_backup`  ``backup verify``
`script`         the SQL for a DBA who runs the replay by hand; frozen

A new cluster is bootstrapped from an archive by the node, in `admin.archive_bootstrap`.
"""
