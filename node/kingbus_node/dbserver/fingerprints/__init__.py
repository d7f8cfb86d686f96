"""Proves that a copy is right: fingerprints of a server's objects, and their comparison.

A table's fingerprint is its row count, a checksum of its values, and digests of its definition. Other objects have only
the digests. The caller begins a `Snapshot` at a position that it knows.

`snapshot`     the connections, their settings, and statements that can be interrupted
`model`        names, fingerprints and differences; pure
`definition`   the digests of a table's parts, from SHOW CREATE TABLE; pure
`spelling`     evens out what two releases show differently
`checksum`     the SQL that sums up rows; pure
`keys`         the SQL and the wording of key ranges; pure
`tables`       lists tables, and reads them in chunks
`programs`     reads databases, views, routines, triggers and events
`accounts`     reads accounts and roles
`time_zones`   reads the rules of the named time zones
`take`         the fingerprints of a snapshot; `stored` has their format
`compare`      a snapshot against stored fingerprints, and the search for the rows in which two tables differ

A change to a checksum or a digest needs a new `stored.VERSION`.

Tests: ``tests/integration/dbserver/test_fingerprints.py``, ``tests/unit/dbserver/test_stored_fingerprints.py``.
"""
