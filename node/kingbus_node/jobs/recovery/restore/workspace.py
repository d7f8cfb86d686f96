"""The working directory, errors and waits that a restore and the verification of a backup share."""

import contextlib
import errno
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.serve.tls import TlsError
from kingbus_node.serve.users import UsersError
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.system import is_linux, needs_linux

_MAX_ARCHIVE_WAIT: Final = 120.0


@contextlib.contextmanager
def workspace(name: str, parent: Path | None, server: Address | None, listen: Address | None) -> Iterator[Path]:
    """Yield a temporary directory, and raise OperationError for a failure of the `server` or of the listener."""
    if not is_linux():  # a restore starts a node's serving processes
        advice = "Run this command on a Linux host, or as a Job with `kubectl kingbus`"
        raise OperationError(needs_linux("serving archived binlogs"), Reason.UNSUPPORTED, advice=advice)
    try:
        with tempfile.TemporaryDirectory(prefix=f"kingbus-{name}-", dir=parent) as directory:
            yield Path(directory)
    except ServerError as error:
        # `server` is None only for a restore without --into, which connects to no server.
        raise OperationError(str(server), Reason.STATEMENT, cause=error) from error
    except (TlsError, UsersError, ValueError) as error:
        # For example, the listener's certificate or its file of users is invalid.
        raise OperationError(Message(error), Reason.CONFIGURATION) from error
    except OSError as error:
        if listen is None or error.errno not in (errno.EADDRINUSE, errno.EADDRNOTAVAIL):
            raise
        raise OperationError(
            f"cannot listen on {listen}: {error.strerror}", Reason.REQUEST, advice="Change --listen"
        ) from error


def upload_wait(settings: ArchiveSettings) -> float:
    """Return the seconds in which a running cluster should have archived a commit."""
    return min(2 * settings.interval + 3, _MAX_ARCHIVE_WAIT)
