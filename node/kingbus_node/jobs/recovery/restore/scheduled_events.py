"""Keeps a server's scheduled events from running during a restore, and then gives them the source's status."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Final

from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.events import LAST_RUN, REPLICATED, Event, list_events, set_enabled
from kingbus_node.jobs.recovery.restore.event_states import EventKey, event_states
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange, schema_changes
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import find_replay_start, has_gtid
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.store.reader import LogReader

_LOOK_BACK: Final = 4 << 30
"""Bytes of binlogs before the backup that are searched for the status of an event, which a replica's dump lacks."""
_LOOK_BACK_FILES: Final = 300  # and the most files: RDS begins one every five minutes, however idle it is


def read_events(session: DbaSession) -> list[tuple[str, str, bool | None]]:
    """Return each event's schema, its name, and whether it is enabled: None if replication has disabled it."""
    conditions = {True: "STATUS = 'ENABLED'", False: "STATUS = 'DISABLED'", None: REPLICATED}
    return [
        (*_key(event), state) for state, condition in conditions.items() for event in list_events(session, condition)
    ]


def disable_events(session: DbaSession) -> None:
    """Disable all events: a restart of the server would turn its scheduler on again."""
    for event in list_events(session, "STATUS = 'ENABLED'"):
        set_enabled(session, event, enabled=False)


def restore_events(
    restore: Restore, session: DbaSession, journal: RestoreJournal, tick: Callable[[], None]
) -> Iterator[str]:
    """Give each event the status that it had at the target. Yield a note for each exception.

    At this point all events are disabled, by `disable_events` or by replication. An event's state is True if the source
    had it enabled, False if disabled, and None if that is unknown.
    """
    states = {(schema, name): state for schema, name, state in journal.events or ()}
    replicated = {(schema, name) for schema, name in journal.replayed_events}
    replicated.update(map(_key, list_events(session, REPLICATED)))
    # A replica disables each event that a replicated statement creates or alters, so the log must tell its status.
    if replicated:
        # Setting an event's status erases the only sign that the replay touched it, which a later run needs.
        journal.replayed_events = sorted(replicated)
        session.run(journal.statement())
        states = _states_at_target(restore, journal, states, replicated, tick)
    # The source's scheduler disables an event after its last run, and does not log that.
    expired = list_events(session, f"{LAST_RUN} <= {int(restore.end_time())}")
    for event in list_events(session, "STATUS <> 'ENABLED'"):
        state = states.get(_key(event))
        if state is None and _key(event) in replicated:
            yield f"The status of the event {event.name} on the source is unknown, so it is left disabled."
        elif state and event in expired:
            yield f"The event {event.name} was due before the target, so it is left disabled."
            set_enabled(session, event, enabled=False)
        elif state or _key(event) in replicated:
            # A replicated event that the source had disabled gets the plain status DISABLED, as it had there.
            set_enabled(session, event, enabled=bool(state))


def _states_at_target(
    restore: Restore,
    journal: RestoreJournal,
    before: dict[EventKey, bool | None],
    replicated: set[EventKey],
    tick: Callable[[], None],
) -> dict[EventKey, bool | None]:
    """Return whether each event was enabled on the source at the target; None, or no item, if that is unknown.

    `before` has the same for the backup. `replicated` are the events that a replicated statement has disabled.
    """
    assert restore.state.executed is not None
    position = executed_from_json(restore.state.executed.flavor, journal.start)
    at = FilePosition.match(journal.position)
    first = find_replay_start(restore, position, "the backup", journal.skipped, at).file

    def is_in_backup(change: SchemaChange) -> bool:
        if at is not None:
            return at.reaches(change.end)
        return not change.gtid or has_gtid(position, change.gtid)  # a replay by GTID starts after all that have none

    with restore.open_reader() as reader:
        earlier: dict[EventKey, bool | None] = {}
        if None in before.values():  # the backup is of a replica, so only older binlogs have the source's status
            oldest = _oldest_file_to_search(restore, reader, first, tick)
            with suppress(RetryLaterError):  # the restore does not need those binlogs, so they may be missing
                earlier = event_states(takewhile(is_in_backup, schema_changes(reader, oldest.start_index, tick)))
        known = {key: earlier.get(key) if state is None else state for key, state in before.items()}
        changes = schema_changes(reader, first.start_index, tick)
        replayed = (change for change in changes if not is_in_backup(change) and change.gtid not in journal.skipped)
        changed = event_states(replayed, known)
    # The replay has touched a `replicated` event, unless it was in that status in the backup already. If `changed`
    # lacks it, then its statement was not understood, and its earlier status must not be taken for the present one.
    unchanged = {key: state for key, state in known.items() if key not in replicated or before[key] is None}
    return unchanged | changed


def _oldest_file_to_search(restore: Restore, reader: LogReader, first: FileInfo, tick: Callable[[], None]) -> FileInfo:
    """Go back from the `first` file of the replay, as far as the files are readable and the limits allow."""
    newest_first = range(first.id - 1, restore.state.oldest_file - 1, -1)
    oldest = first
    size = 0
    # RetryLaterError means that an older file cannot be fetched from the archive.
    with suppress(RetryLaterError):
        for file in map(reader.file, newest_first[:_LOOK_BACK_FILES]):
            tick()
            size += file.size
            if size > _LOOK_BACK:
                break
            reader.segment_start(file.start_index)  # fails if the file's start is lost
            oldest = file
    return oldest


def _key(event: Event) -> EventKey:
    return event.schema, event.event_name.lower()
