"""A replica's replication channel: reads its state and the administrator's settings, and writes them as SQL."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from kingbus_node.failover.server.status import Options, Receiver, Upstream

PROBE_CHANNEL: Final = "kingbus_probe"
CONNECTION_ERRORS: Final = (2002, 2003, 2005, 2013)
"""CR_CONNECTION_ERROR and related errors: the server is unreachable."""
LOGIN_ERRORS: Final = (1045, 2061, 3159)
"""Access denied, no key for the password, TLS required. Every node would refuse the login in the same way."""
ENDLESS_RETRIES: Final = 1_000_000_000
"""A RETRY_COUNT that a MySQL replica never reaches. 0 is endless only while it cannot connect: with 0, the receiver
stops without an error once two connections in a row have ended before their first event.
"""
_SHORT_RETRIES: Final = 30
"""Seconds. A receiver that retries for less than this may give up before Kingbus has repointed it."""
_FILTERS: Final = (
    *("Do_DB", "Ignore_DB", "Do_Table", "Ignore_Table", "Wild_Do_Table", "Wild_Ignore_Table", "Rewrite_DB"),
    *("Ignore_Server_Ids", "Do_Domain_Ids", "Ignore_Domain_Ids"),
)
TLS_FILES: Final = {
    "SSL_CA": "Master_SSL_CA_File",
    "SSL_CAPATH": "Master_SSL_CA_Path",
    "SSL_CERT": "Master_SSL_Cert",
    "SSL_KEY": "Master_SSL_Key",
    "SSL_CIPHER": "Master_SSL_Cipher",
}
"""The TLS options of both flavors, and their columns."""

Row = Mapping[str, str]
"""A row of SHOW REPLICA STATUS, with MASTER and SLAVE in the column names."""


def quote(value: str) -> str:
    return "'" + value.replace("\\", "\\\\").replace("'", "''") + "'"


def quote_name(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def channel_rows(rows: Iterable[Mapping[str, str | None]]) -> list[Row]:
    """Return the rows of SHOW REPLICA STATUS in the terms that both flavors share, without Kingbus's own probe."""
    renamed = [
        {name.replace("Source", "Master").replace("Replica_", "Slave_"): value or "" for name, value in row.items()}
        for row in rows
    ]
    return [row for row in renamed if row.get("Channel_Name") != PROBE_CHANNEL]


def read_options(row: Row, text: Mapping[str, str], numbers: Mapping[str, str]) -> dict[str, str | float]:
    """Return the options that are set in `row`. `text` and `numbers` give the column of each option."""
    options: dict[str, str | float] = {name: row[column] for name, column in text.items() if row.get(column)}
    for name, column in numbers.items():
        if value := row.get(column):
            number = float({"Yes": "1", "No": "0"}.get(value, value))
            options[name] = int(number) if number.is_integer() else number
    return options


def assignments(prefix: str, options: Options, known: Collection[str] | None = None) -> str:
    """Return the options as part of a CHANGE statement. With `known`, leave out those that the flavor lacks."""
    return ", ".join(
        f"{prefix}_{name} = {quote(value) if isinstance(value, str) else value}"
        for name, value in options.items()
        if known is None or name in known
    )


def retries_briefly(options: Options) -> bool:
    """Return whether a MySQL receiver soon gives up on its source, which makes sense only with a list of others."""
    return 0 < float(options.get("RETRY_COUNT", 0)) * float(options.get("CONNECT_RETRY", 1)) < _SHORT_RETRIES


def parse_upstream(rows: Sequence[Row], options: Options, *, has_list: bool) -> Upstream:
    """Describe the first channel. `has_list`: the server is known to have a list of sources to fail over to."""
    first = rows[0]
    running = "No" not in (first["Slave_IO_Running"], first["Slave_SQL_Running"])
    problems = tuple(_problems(rows))
    cycles = has_list and bool(options.get("CONNECTION_AUTO_FAILOVER"))
    return Upstream(
        host=first["Master_Host"],
        port=int(first["Master_Port"] or 0),
        user=first["Master_User"],
        uuid=first.get("Master_UUID", "").lower(),
        server_id=int(first.get("Master_Server_Id") or 0),
        tls=first.get("Master_SSL_Allowed") == "Yes",
        running=running,
        problem="; ".join(text for text, _ in problems),
        lasting_problem="; ".join(text for text, lasts in problems if lasts),
        error=first.get("Last_SQL_Error") or first.get("Last_IO_Error", ""),
        receiver=_receiver(first, gives_up=retries_briefly(options) and not cycles),
        channels=len(rows),
        options=options,
    )


def _receiver(row: Row, *, gives_up: bool) -> Receiver:
    error = int(row.get("Last_IO_Errno") or 0)
    if row["Slave_SQL_Running"] == "No":
        return Receiver.STOPPED
    if row["Slave_IO_Running"] == "No":
        # No column tells a receiver that ran out of retries from one that was stopped while it was retrying.
        return Receiver.SEARCHING if gives_up and error in CONNECTION_ERRORS else Receiver.STOPPED
    if row["Slave_IO_Running"] == "Yes":
        return Receiver.CONNECTED
    return Receiver.REFUSED if error in LOGIN_ERRORS else Receiver.SEARCHING


def _problems(rows: Sequence[Row]) -> Iterable[tuple[str, bool]]:
    """Yield each problem, and whether it would outlast a restart of replication at another node."""
    if len(rows) > 1:
        yield f"replicates from {len(rows)} sources", True
    for row in rows:
        for thread in ("IO", "SQL"):
            if error := row.get(f"Last_{thread}_Error"):
                yield error, thread == "SQL"
        if row["Slave_IO_Running"] == "No" or row["Slave_SQL_Running"] == "No":
            yield "has stopped replicating", False
        if int(row.get("SQL_Delay") or 0):
            yield f"is a delayed replica (SQL_Delay is {row['SQL_Delay']} s)", True
        if filters := [name for name in _FILTERS if row.get(f"Replicate_{name}")]:
            yield f"has replication filters (replicate_{', '.join(filters).lower()})", True
