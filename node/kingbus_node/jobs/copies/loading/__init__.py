"""Takes an SQL dump apart, to load it over several connections, or to load only some of its tables.

Rows are nearly all of a dump, and one connection inserts them slowly. So the rows of large InnoDB tables go to several
connections, and the plain indexes of those tables are built afterwards. The server's own client program runs all other
statements in their order, so the result is that of an ordinary load. If the server refuses one object or row, the load
goes on and reports it. Any other error stops the load. `dbserver.object_errors` tells the two kinds apart.

`pieces`       splits a dump into statements, and says which table each belongs to; pure
`outline`      a dump without its rows, which is stored with a backup; pure
`table_plan`   how a table's rows may be inserted, from its CREATE TABLE; pure
`client`       the server's own client program
`runner`       gives it everything but the rows of large tables, and decides what an error means
`connections`  the further connections, which insert those
`parallel`     decides what goes where, and what must wait

Two steps adapt the pieces first: `other_release` and `named_zones`.
For what a server does not simply accept: `preconditions` (programs), `refused_rows`, and `refusals` (the report).

Tests: ``tests/unit/copies/test_dump_pieces.py``, ``tests/integration/restore/test_parallel_load.py``.

- Refused objects and rows: ``tests/integration/restore/test_odd_objects.py``
"""

from typing import Final

DEFAULT_CONNECTIONS: Final = 4
MAX_CONNECTIONS: Final = 16
