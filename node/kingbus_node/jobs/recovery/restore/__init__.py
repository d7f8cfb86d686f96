"""Restores a server, or some of its tables, from an archive.

A point-in-time recovery loads a backup, and replays the binlogs from there to a target: a time, a GTID or a position.
It needs no running cluster. The command itself serves the archived binlogs, and the server replicates from it. The
served log ends at the target, so the server cannot pass it. ``restore --into`` checks the server, chooses and loads a
backup, replays the log, checks the final position, and gives the server its own settings back. A journal on the server
lets the same command continue after an interruption. ``backup verify`` is such a restore into a spare server, which
must then equal the next backup.

`job`          the jobs of ``kingbus restore``, whose options are in `cli.restore`
`target`       finds where the replay stops
`served_log`   serves the archived binlogs up to there
`cold_target`  finds the target among objects in cold storage, or names those to thaw
`cold_plan`    names the cold objects that a restore needs, once its target is known
`script`       the SQL for a DBA who runs the replay by hand; frozen, so it gets no new features

``restore --into``, which loads with `jobs.copies.fill`, and replays with `dbserver.dba.settings` and
`dbserver.dba.channel`:

`plan`           the request, and the four kinds of plan: load a dump, clone, only replay, nothing to do
`planner`        checks the server, and makes the plan
`choose_data`    decides whether the server keeps its data or gets a backup; `choose_dump` searches the backups
`destination`    refuses a server that is in use, or has data that must not be lost
`existing_data`  checks whether a replay can continue from the server's data
`start`          finds the binlog file and the GTIDs at which the replay starts
`contents`       tells where a run begins or resumes; pure
`into`           the steps of each kind of plan
`record`         the journal of an unfinished restore; `cloned` carries it across a clone's restart
`replay`         takes the server through the log, without the skipped transactions
`kept_mistakes`  finds the rows in which a skipped transaction still has an effect
`made_up_rows`   finds the tables that a replayed ALTER TABLE may have filled with other values than on the source
`notes`          the notes at the end; `caveats` warns of differences from the source that a restore cannot check
`tables`         ``--table``

``backup verify``, whose command is `cli.backup.verify`:

`backup_chain`   chooses the backup to load, and the one to compare with
`verify_backup`  the steps; `archive.verification_records` has the stored results

A new cluster is bootstrapped from an archive by the node, in `admin.archive_bootstrap`.

To add an option to ``restore --into``, as ``--connections`` shows:

1. In `cli.restore`, declare it, list it in ``_check_options`` so that it needs ``--into``, and pass it to the
   `RestoreRequest`. If it names a local file or directory, also list it in `cli.kubectl.arguments`.
2. In `plan`, add a field with a default to `RestoreRequest`. ``backup verify`` and ``binlogs undo`` make requests too,
   and keep that default. Each plan has its request, so `job` needs no change.
3. Read the field where it acts: in `choose_data` or `choose_dump` for the choice of the backup, in `destination` to
   refuse a server for its state, in `planner` to refuse a plan or to change the server's temporary settings, and in
   `into` or `replay` for a step. If a clone fails, `job` plans once more, with a dump.
4. If the printed plan or the result should show it, change `cli.restore_into`.
5. Only if a resumed run must know its earlier value, add a field to the journal in `record`. Make it sparse, because
   earlier releases refuse a journal with a field that they do not know.
6. Describe it in ``docs/reference/restore.md`` and CHANGELOG.md, run ``make docs`` for ``docs/reference/cli.md``, and
   test it in ``tests/integration/restore/test_restore_into.py``. A test without servers can take an archive from
   ``tests/unit/restore/histories.py``.

A new kind of target goes into `cli.restore`, `target.RestoreTarget` with its search, and `cold_target` instead. No
option goes into `script`, `script_checks` or `script_settings`.

Tests: ``tests/unit/restore/``, ``tests/integration/restore/``.

- ``--into``: ``tests/integration/restore/test_restore_into.py``
- The right server, and an exact replay: ``tests/integration/restore/test_right_server.py``,
  ``tests/integration/restore/test_same_replay.py``
- Cold storage: ``tests/unit/restore/test_cold_storage.py``
- ``backup verify``: ``tests/unit/backup/``, ``tests/integration/backup/test_verify_backup.py``
"""
