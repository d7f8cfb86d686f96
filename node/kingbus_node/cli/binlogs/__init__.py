"""``kingbus binlogs`` and its subcommands.

`commands`  the group, and the commands that list, decode, purge and export files
`search`    ``binlogs search``
`undo`      ``binlogs undo``
`criteria`  the options with which those two select changes
`hints`     the commands that a search suggests for its matches

Tests: ``tests/integration/cli/test_binlogs_search.py``, ``tests/integration/undo/``.
"""
