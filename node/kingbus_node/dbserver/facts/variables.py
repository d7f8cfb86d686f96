"""A server's global variables and status variables."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from kingbus_node.dbserver.dialect import new_variable, old_variable, quote
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.queries import Queries

ER_UNKNOWN_SYSTEM_VARIABLE: Final = 1193
SHOWN_LENGTH: Final = 1024  # SHOW VARIABLES cuts longer values


class Variables(Mapping[str, str]):
    """Values by their names in lower case, as SHOW prints them. A name with source or replica also finds the variable
    of a server that says master or slave, and the other way round.
    """

    def __init__(self, values: Mapping[str, str]) -> None:
        self._values = {name.lower(): value for name, value in values.items()}

    def own_name(self, name: str) -> str:
        """Return the name that this server uses for a variable; `name` itself if it has no such variable."""
        return next((known for known in (name, old_variable(name), new_variable(name)) if known in self._values), name)

    def updated(self, values: Mapping[str, str]) -> Variables:
        """Return a copy with these values."""
        return Variables(self._values | {self.own_name(name): value for name, value in values.items()})

    def __getitem__(self, name: str) -> str:
        return self._values[self.own_name(name)]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


def read_variables(server: Queries, names: Iterable[str] | None = None) -> Variables:
    """Return those of the global variables `names` that the server has, or all."""
    shown = _show_global(server, "VARIABLES", names)
    long = [name for name, value in shown.items() if len(value) >= SHOWN_LENGTH and name.startswith("init_")]
    return shown.updated({name: server.required_value(f"SELECT @@GLOBAL.{name}") for name in long})


def read_status(server: Queries, names: Iterable[str]) -> Variables:
    """Return those of the global status variables `names` that the server has."""
    return _show_global(server, "STATUS", names)


def read_status_like(server: Queries, pattern: str) -> Variables:
    """Like `read_status`, for a LIKE pattern. MariaDB then computes no other variable, such as its counts of grants,
    which it cannot read while an account statement waits for its acknowledgement.
    """
    rows = server.query(f"SHOW GLOBAL STATUS LIKE {quote(pattern)}")
    return Variables({str(name): value or "" for name, value in rows})


def read_variable(server: Queries, name: str) -> str | None:
    """Return a global variable as SELECT prints it, whole and with 1 for ON; None if the server has no such one."""
    try:
        return server.required_value(f"SELECT @@GLOBAL.{name}")
    except QueryError as error:
        if error.code == ER_UNKNOWN_SYSTEM_VARIABLE:
            return None
        raise


def read_persisted(server: Queries) -> Variables:
    """Return what SET PERSIST has stored."""
    if not server.dialect.has_set_persist:
        return Variables({})
    rows = server.query("SELECT * FROM performance_schema.persisted_variables")
    return Variables({str(name): value or "" for name, value in rows})


def read_set_since_start(server: Queries) -> frozenset[str]:
    """Return the names of the variables that have their value from SET GLOBAL. Only MariaDB answers this."""
    rows = server.query(
        "SELECT LOWER(VARIABLE_NAME) FROM information_schema.SYSTEM_VARIABLES WHERE GLOBAL_VALUE_ORIGIN = 'SQL'"
    )
    return frozenset(str(name) for (name,) in rows)


def _show_global(server: Queries, kind: str, names: Iterable[str] | None) -> Variables:
    where = ""
    if names is not None:
        spellings = dict.fromkeys(spelling for name in names for spelling in (new_variable(name), old_variable(name)))
        where = f" WHERE Variable_name IN ({', '.join(map(quote, spellings))})"
    return Variables({str(name): value or "" for name, value in server.query(f"SHOW GLOBAL {kind}{where}")})
