"""Takes an SQL dump apart, to load it over several connections, or to load only some of its tables.

`pieces`       splits a dump into statements, and says which table each belongs to; pure
`outline`      a dump without its rows, which is stored with a backup; pure
`table_plan`   how a table's rows may be inserted, from its CREATE TABLE; pure
`client`       the server's own client program
`runner`       gives it everything but the rows of large tables, and decides what an error means
`connections`  the further connections, which insert those
`parallel`     decides what goes where, and what must wait

For what a server does not simply accept: `preconditions` (programs), `refused_rows`, and `refusals` (the report).
"""

from __future__ import annotations

from typing import Final

DEFAULT_CONNECTIONS: Final = 4
MAX_CONNECTIONS: Final = 16
