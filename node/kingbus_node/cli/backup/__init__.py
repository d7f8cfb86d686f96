"""``kingbus backup`` and its subcommands.

`commands` has the group. Each subcommand has a module, such as `create` and `verify`.

Tests: ``tests/unit/backup/``, ``tests/integration/backup/``.
"""
