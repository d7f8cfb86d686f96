"""Rewrite the source's events for a user with a table filter or ``uncompress_events``. No I/O.

`tables`            a filter's patterns, and the tables that they allow
`references`        the tables, functions and tablespaces that a statement names
`withheld`          the objects that a user has not been sent, and the views and triggers that need them
`statement_format`  whether a change in statement format can be filtered
`statements`        whether a statement is sent, hidden or rewritten
`merge_tables`      rows that reach an allowed table under a hidden one's name
`events`            the events that stand in for hidden or compressed ones
`transactions`      the rules that put these together

`serve.dump` applies these rules to a dump. ``restore --table`` uses them with a `tables.ReplayFilter`.

Tests: ``tests/unit/binlog/test_table_filter.py``, ``tests/integration/filters/``,
``tests/clients/test_table_filters.py``.
"""
