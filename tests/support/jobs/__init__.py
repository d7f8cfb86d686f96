"""Ways to run a DBA's jobs, such as a restore or an undo, and the sources and archives that they work on.

Rejoins and other jobs around a failover are in `failover`.

`preparing`        runs ``kingbus source prepare``
`adding_replicas`  a source with data, and ways to run ``kingbus replicas add`` on it
`archives`         waits for a node's archive, and runs the commands that read a bucket
`clone_stages`     acts in the middle of a clone backup
`restoring_into`   a source's history in an archive, and ways to run ``kingbus restore --into`` on it
`old_archive`      an archive of any age, whose objects are computed when they are read
`aged_site`        runs the jobs on such an archive, and measures what each costs
`undoing`          logs transactions on a server, and undoes them without a node
`undo_site`        a source with a node, on which tests make mistakes and run ``kingbus binlogs undo``
`spare_site`       the same with an archive and a spare server, for ``--spare``
"""
