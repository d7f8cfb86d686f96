"""Small helpers that every layer may use. They do not depend on binlogs, the log or the cluster.

Among them:

`audit`        the audit lines: who asked a node for what, and with which result
`tokens`       the admin token and the read-only token
`read_token`   the names under which ``kingbus setup`` and the operator keep the read-only token
`rotating`     the further secrets that a node accepts while one is being changed
`sql_syntax`   splits SQL into tokens; `binlog.statement_kind` and `dbserver.create_table` read whole statements
`problems`     the type of a problem, with its summary, cause and advice, and the base class of errors for users
`suggestions`  builds the commands that messages suggest
`older_texts`  the one place that parses Kingbus's own sentences, as stored records have them
`last_release` the oldest release that may run beside this one
`waiting`      polls for a condition outside this process

Tests: ``tests/unit/util/``. The reading of SQL text is tested in ``tests/unit/binlog/`` and ``tests/unit/dbserver/``,
and audit lines and tokens in ``tests/unit/admin/``.
"""
