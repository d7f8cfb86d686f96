"""Logs in to a server that may have its own accounts or already the source's."""

from __future__ import annotations

from collections.abc import Sequence

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, Refused
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message


def read_logins(context: JobContext, options: FillOptions) -> list[Login]:
    """Return the DBA's login, and after it the one for the source, if that is another. Raises OperationError."""
    file = options.source_defaults_file
    return [context.login] if file is None else [context.login, Login.read(file)]


def source_login(session: DbaSession, options: FillOptions) -> Login:
    """Return the login for the source, and so for every copy. Raises OperationError."""
    file = options.source_defaults_file
    return session.login if file is None else Login.read(file)


def log_in(logins: Sequence[Login], server: Address, observer: Observer, option: str, job: Job) -> DbaSession:
    """Log in with the first of the `logins` that the server accepts. Raises OperationError and ServerError.

    `option` is the command's option for the file with the source's login, which the error mentions.
    """
    refusals = []
    for login in logins:
        try:
            return DbaSession(login, server, observer, job=job)
        except Refused as error:
            # The next login is tried only if the server does not accept this user and password. Another refusal,
            # such as of a locked account or an expired password, is reported at once.
            if error.code not in UNKNOWN_LOGIN:
                raise
            refusals.append(error)
    advice = (
        "If an earlier run has already loaded a copy there, the server has the source's accounts: give "
        f"{option} the login of one of its administrators"
    )
    raise OperationError(Message(refusals[0]), Reason.PRIVILEGES, advice=advice) from refusals[0]
