"""The SQL that a node answers itself. Start at `statements` (the parser) and `executor`.

`expressions`      answers SELECT
`show`             answers SHOW
`privileges`       the users' privileges, and the errors for missing ones
`logview`          the data about the log that statements report
`variables`        the system variables, as one session sees them
`variable_tables`  the variables that a node defines itself

All other variables are the source's. `ingest.source_poll` reads them with `source.variables`, and
`store.source_variables` keeps them in the log.

Tests: ``tests/unit/serve/test_sql.py``.

- A comparison with real servers: ``tests/clients/test_sql_statements.py``
- Variables: ``tests/unit/serve/test_session_variables.py``, ``tests/integration/serve/test_source_variables.py``
"""
