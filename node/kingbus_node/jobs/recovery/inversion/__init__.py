"""Taking logged transactions back on a server: the parts that ``binlogs undo`` and ``source rejoin --rewind`` share.

`transactions` reads events, and refuses those that are not enough, with `maintenance`
`tables`       matches a table's definition with its events
`cascades`     finds what foreign keys may have changed outside the binlog
`forms`        the text by which a value in an event and a value in a table are compared
`lookup`       fetches rows by their keys
`applier`      turns `binlog.invert`'s events into statements, and checks the server that is to run them
`obstacles`    the reasons for a refusal
"""
