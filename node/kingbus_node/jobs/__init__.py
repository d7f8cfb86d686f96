"""The jobs that a DBA runs, such as adding a replica, restoring a backup or changing a password.

A job runs in the command's process, outside the nodes. It reaches the cluster through the admin API, and the database
servers with the DBA's own login. A typical job inspects the servers, refuses anything unsafe, makes its changes, and
checks the result. After an interruption, the DBA runs the same command again.

Each job is a function that takes a `context.JobContext` and a frozen request. The daemon imports none. The packages,
lowest layer first:

`cluster_files`  the cluster's configuration and secrets, and their delivery to the nodes
`copies`         copying a server, and proving that the copy is right
`recovery`       backups, restores, searches, undos and rewinds
`changes`        routine changes to servers, candidates, users and passwords
"""
