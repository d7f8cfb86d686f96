"""Retention: decides which binlogs may be purged (start at `policy`), and purges them (`controller`).

`disconnected_replicas` decides which absent readers hold back a purge, and for how long.

Tests: ``tests/unit/retention/``, ``tests/integration/retention/``.
"""
