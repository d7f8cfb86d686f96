"""Rewrite the source's events for a user with a table filter or `uncompress_events`. No I/O.

`tables`        a filter's patterns, and the tables that they allow
`statements`    whether a statement is sent, hidden or shortened
`events`        the events that stand in for hidden or compressed ones
`transactions`  the rules that put these together
"""
