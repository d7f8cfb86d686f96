"""The shared code that reads and changes a MySQL or MariaDB server. The packages above decide what to do.

`dialect`     how a flavor and version spells each statement, and what it can do; pure
`client`      the connection and its login, and binlog dumps
`create_table`  the parser of SHOW CREATE TABLE, over `sql_words`; it and `facts.tables` describe `columns`; pure
`facts`       one reader for each fact about a server
`comparison`  a server's transactions against the log's; pure
`executor`    sends changes, or in a dry run records them
`managed`     the nodes' admin session on the source and its candidates: polling, fencing and promotion
`dba`         a command's session with the DBA's account

The other modules are small jobs that several of these share, such as `negotiation` before a dump, and the `markers`
that a command leaves on a server.
"""
