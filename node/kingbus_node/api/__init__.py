"""The admin API's response types, and its client. `admin` is the server. The docstrings here go into the manual.

The field names are a public interface: add fields, but rename none. A new field needs a default, which the client uses
for the last release. A newer node may send a state or a role that is not listed here, so a table that is indexed by one
needs a fallback. Sizes and positions are in bytes, durations in seconds, and times in Unix seconds. ``None`` means
"unknown" or "not applicable", never zero. This package imports no library, because every command loads it.

`client`         the routes as typed methods, over the HTTP requests of `connection`
`cluster`        the types for status, health and members
`findings`       the problems behind a health state, and how they are merged and summarized
`problem_codes`  the kinds of those problems; `admin` says how to add one
`problem_parts`  the JSON form of any problem, in a status or in an error, with its commands as words
`typed_messages` the same for every other text in a response. Give a field that can suggest a command the type ``Text``

The other response types are in `binlogs`, `failover`, `placement`, `replicas`, `source` and `verification`.

Tests: ``tests/unit/api/``, ``tests/unit/admin/``, ``tests/integration/admin/``.
"""
