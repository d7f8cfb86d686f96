"""Getting data back: backups, restores, and the search for transactions and their undoing.

There are two ways back. A restore goes forward: it loads a backup into another server, and replays the archived binlogs
up to a chosen point. An undo goes backward: it inverts the row events of a mistake on the live source, and keeps the
later work. After a mistake, the DBA first searches the binlogs for its transactions, and then chooses one of the two. A
rewind inverts row events too, to remove the errant transactions that keep a server from being a replica.

`backup`     takes, fetches and deletes backups
`restore`    ``restore`` and ``backup verify``
`search`     ``binlogs search``
`undo`       ``binlogs undo``
`rewind`     ``source rejoin --rewind`` and ``--rebuild``
`reapply`    ``source errant apply``
`inversion`  the parts that an undo and a rewind share
`export`     downloads the transactions with certain GTIDs into one binlog file
"""
