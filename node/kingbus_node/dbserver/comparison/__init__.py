"""The comparison of a server's transactions with the log's. It is pure.

`base`       the questions, and `LogGtids`: the log's side
`mysql`      their answers for GTID sets
`mariadb`    their answers for binlog states and positions
`compare`    the entry points, which choose among those and file positions
`rewinding`  the further rules for a server whose errant transactions are to be removed
`lineage`    a server against a source, before there is a log
"""
