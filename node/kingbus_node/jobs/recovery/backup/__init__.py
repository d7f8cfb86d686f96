"""Takes, fetches and deletes backups.

A backup is a dump, a MySQL clone or the output of a backup tool. It is stored in the archive, beside the binlogs that
roll it forward. Unless the DBA names a server, the job chooses a replica that has caught up, or else the source. It
checks that the server has the archive's history, and streams the data into the object store. It writes the manifest
last, so an interrupted backup never counts as one. Pruning keeps the newest usable backups, and on request deletes the
binlogs that no backup and no reader needs.

`create`         ``backup create``; `jobs.copies.dump` takes a dump, and `clone_recorder` a clone
`choose_server`  chooses the server to back up
`schedule`       decides whether a scheduled backup is due, and which host takes it
`fetch`          ``backup fetch``
`delete`         ``backup delete``
`prune`          ``backup prune``; `expiry` deletes the binlogs
`verify`         ``archive verify``; for ``backup verify``, see `jobs.recovery.restore`

`archive.backups` stores the backups, and `archive.usable_backups` decides which can be rolled forward.

Tests: ``tests/unit/backup/``, ``tests/integration/backup/``.
"""
