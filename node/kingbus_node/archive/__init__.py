"""The binlog archive in object storage. Start at `worker`, which runs `uploader` (writing) and `cache` (reading).

`format`                the format of an archive object
`controller`            maintains the cluster metadata about the archive
`backups`               stores the backups that `jobs.recovery.backup` takes
`usable_backups`        decides how far the archived binlogs can roll a backup forward
`verification_records`  the results of ``kingbus backup verify``
`cold`                  finds all the objects in cold storage that must be thawed for a job

Tests: ``tests/unit/archive/``, ``tests/integration/archive/``.

- Backups: ``tests/unit/backup/``, ``tests/integration/backup/``
- Cold storage: ``tests/unit/backup/test_cold_backups.py``, ``tests/unit/restore/test_cold_storage.py``
"""
