"""Polls and administers the managed servers: the source and the candidates for promotion.

A server is fenced, read-only or writable. MySQL is fenced with ``offline_mode``. MariaDB has no equivalent, but a
failing statement in ``init_connect`` disconnects every client that lacks CONNECTION ADMIN before it can read anything.

A leader may be paused after deciding on a change, and another node may be elected meanwhile. So changes are sent in one
batch with a guard statement, which fails once a deadline has passed on the server's own clock.
"""
