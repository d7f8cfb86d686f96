"""Writes a server's contents as standard SQL, from which its own client makes an equal server.

The servers' dump tools cannot be made to: they obey ``sql_select_limit``, round numbers, convert text, and order views
by name. `script` puts a dump together. In `rows`, the server itself spells the values, as `literals` tells it to.
`readers` reads the rows over several connections.
"""
