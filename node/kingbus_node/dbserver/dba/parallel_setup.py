"""The steps with which a command sets up parallel apply on a managed server, or takes that back.

Functions raise ServerError.
"""

import contextlib
from collections.abc import Iterator, Mapping
from functools import partial

from kingbus_node.dbserver.cascades import LOAD_CASCADES_IN_APPLIER
from kingbus_node.dbserver.dba.channel import STOP_TIMEOUT
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.parallel_apply import describe_serial
from kingbus_node.dbserver.parallel_change import ParallelChange, lacking_option_lines, plan_restoration, plan_set_up
from kingbus_node.dbserver.parallel_safety import BACKLOG, ApplySource
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


def set_up_parallel_apply(session: DbaSession, source: ApplySource | None) -> None:
    """Change the settings that the DBA has left at their default, and name the lines that my.cnf needs for them.

    A MariaDB server gets no threads for a backlog that may have statements, so call this again once it has caught up.
    """
    with warning_on_refusal(session):
        change = plan_set_up(session, source)
        lines = lacking_option_lines(session, change)
        run_set_up(session, change)
        note_option_lines(session, lines)


@contextlib.contextmanager
def warning_on_refusal(session: DbaSession) -> Iterator[None]:
    """Let the command go on if the server refuses the set-up: it replicates correctly without, only more slowly."""
    try:
        yield
    except (QueryError, Refused) as error:
        session.observer.note_once(
            Message(
                f"Warning: parallel apply was not set up on {session.address}: {str(error).rstrip('.')}. It may fall "
                "behind a busy source. Remove the cause, and run ",
                suggest("candidates tune", session.address),
                ".",
            )
        )


def run_set_up(session: DbaSession, change: ParallelChange) -> None:
    if change.statements:
        verb = "Turn off" if change.hazard else "Set up"
        session.observer.step(f"{verb} parallel apply on {session.address}")
        change.run(session, partial(session.run, timeout=STOP_TIMEOUT))
    if change.hazard and change.hazard is not BACKLOG:
        serial = describe_serial(session.address, session.dialect, change.hazard)
        session.observer.note_once(Message(f"{session.address} ", serial, "."))
    if change.keeps_few_workers:
        session.observer.note_once(
            Message(
                f"{session.address} keeps your own settings for its applier, with which it may fall behind a busy "
                "source. To replace them once the cluster runs, use ",
                suggest("candidates tune", session.address),
                ".",
            )
        )
    if change.keeps_init_replica:
        session.observer.note_once(
            f"Warning: {session.address} keeps your own init_replica, so it can skip cascades of foreign keys after a "
            f"restart. Add this statement to it, after a semicolon: {LOAD_CASCADES_IN_APPLIER}"
        )


def note_option_lines(session: DbaSession, lines: Mapping[str, str]) -> None:
    if lines:
        settings = " and ".join(f"{name} = {value}" for name, value in lines.items())
        session.observer.note_once(
            f"To keep parallel apply after a restart, {session.address} needs {settings} in my.cnf."
        )


def restore_parallel_apply(session: DbaSession) -> None:
    """Give the server the values back that Kingbus has replaced, if it still has Kingbus's."""
    change = plan_restoration(session)
    if change.statements:
        session.observer.step(f"Give {session.address} its own settings for parallel apply back")
        change.run(session, partial(session.run, timeout=STOP_TIMEOUT))
        if not session.dialect.has_set_persist:
            names = " and ".join(change.values)
            session.observer.note(f"Remove {names} from my.cnf on {session.address}, or a restart sets them again.")
