"""The privileges that each job needs on a server, and the refusal of an account that lacks some."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.util.addresses import Address

_CHANGE: Final = ("SELECT", "INSERT", "CREATE", "DROP", "EVENT", "PROCESS", "RELOAD")


class Job(Enum):
    """The work for which a command logs in to a server."""

    FILL = auto()  # replace its data, and make it replicate: a restore, a new replica or a rebuild
    REWIND = auto()
    PREPARE = auto()


def check_privileges(grants: Grants, job: Job, user: str, address: Address) -> None:  # noqa: ARG001
    """Raise OperationError unless the account has all that the job needs."""
    missing = grants.missing(_CHANGE)
    if not (grants.has("SUPER") or grants.has("SYSTEM_VARIABLES_ADMIN")):
        missing.append("SUPER")
    if missing:
        raise OperationError(
            f"{user} lacks {', '.join(missing)} on {address}. Use an account with all privileges", Reason.PRIVILEGES
        )
