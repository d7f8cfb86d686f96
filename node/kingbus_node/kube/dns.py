"""Looks up the names of pods and Services, and tells a missing name from a DNS outage."""

import socket
from typing import Final

from kingbus_node.util.name_lookup import look_up

_NO_SUCH_NAME: Final = (socket.EAI_NONAME, socket.EAI_NODATA)  # others, such as EAI_AGAIN, are inconclusive


def resolve(host: str) -> tuple[str, ...] | None:
    """Return the host's IP addresses: an empty tuple if its name does not exist, None if DNS gave no answer."""
    try:
        known = look_up(host, None)
    except OSError as error:
        return () if isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME else None
    return tuple(sorted({str(address[0]) for *_, address in known}))
