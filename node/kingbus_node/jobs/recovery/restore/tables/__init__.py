"""``restore --into --table``: a restore of some tables, whose replay goes through a table filter.

A table's rows can depend on other tables in ways that its own events do not show. So the command first reads the
backup's definitions and the log, restores those other tables too, and drops them at the end.

`clauses`       foreign keys, sequences and the reach of stored programs, from a statement's text; pure
`dependencies`  follows the schema through the log, and notes which table needs which; pure
`selection`     the tables to load and the filter to replay with, or a refusal; pure
`survey`        reads a backup and a log for those two
`server`        drops the other tables, and records the result on the server
"""
