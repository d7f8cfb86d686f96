"""The MySQL server that replicas and administrators connect to.

`supervisor`, in the core process, accepts connections and passes them to `worker` processes. A worker runs one
`session` per connection: handshake, login, then commands. `sql` answers statements, and `dump` streams the binlog.

`users` has the accounts and their privileges. `passthrough` relays a user's queries to the source.

Tests: ``tests/unit/serve/``, ``tests/integration/serve/``, and with real clients ``tests/clients/``.

- Logins and users: ``tests/unit/serve/test_users.py``, ``tests/integration/serve/test_client_login.py``
"""
