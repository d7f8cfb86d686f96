"""The MySQL client/server protocol, without I/O.

Nothing here opens a socket, reads a clock or starts a thread (h11 is the model), so tests run in microseconds. The
sockets are in ``kingbus_node.serve``.

Reading order: `packet` (framing), `capabilities`, `handshake`, `auth`, `commands`, `resultset`, `errors`.
References: "Client/Server Protocol" in MySQL's Doxygen documentation, "Clients & Utilities / Client-Server Protocol" in
MariaDB's Knowledge Base, and packets captured from MySQL 9.7.4 and 5.6.24, and MariaDB 10.11.19 and 11.8.6.
"(captured)" marks behaviour that was seen in those packets.

`response` finds the end of a server's response, for query pass-through.

Tests: ``tests/unit/wire/``.
"""
