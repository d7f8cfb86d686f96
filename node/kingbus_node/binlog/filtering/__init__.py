"""What a user with a table filter or `uncompress_events` receives in place of the source's events. No I/O.

`tables`        a filter's patterns, and the tables that they allow
`statements`    whether a statement is sent, hidden or shortened
`events`        the events that stand in for hidden or compressed ones
`transactions`  the rules that put these together
"""
