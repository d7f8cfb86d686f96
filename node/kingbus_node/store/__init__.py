"""The on-disk log: the Raft log, whose entries hold the binlog events. It is split into segments.

Each segment's ``.log`` file is authoritative; indexes and the catalogue are derived from it. A "source file" is one
of the source server's binlog files, whose boundaries are unrelated to those of segments.

Reading order: `entry` (an entry's bytes), `segment` (a segment's files), `index` (derived records), `state` (the result
of applying the entries), `log` (the single writer), `reader` and `cursor` (readers, in any process), `blockview` and
`stored_events` (the events in what they read). ``docs/contributing/file-formats.md`` specifies every file, and
``docs/decisions/0002-one-durable-file-per-segment.md`` explains the design.

When the format changes, old logs must always remain readable.

`recovery`          truncates a torn tail after a crash
`scrub`             verifies the whole log periodically
`repair`            replaces corrupt entries with a peer's, for `cluster.repair`
`shared_runs`       lets cursors that are catching up share the entries that one has verified
`behaviour`         the source's settings and objects that a copy must share, as the log and backups store them
`source_variables`  the source's system variables, as the log stores them

Tests: ``tests/unit/store/``, and for the logs of earlier releases ``tests/compatibility/``.

- Recovery and repair: ``tests/unit/store/test_recovery.py``, ``tests/unit/store/test_repair.py``,
  ``tests/integration/cluster/test_corruption_repair.py``
"""
