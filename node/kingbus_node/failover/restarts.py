"""Pure functions that notice a source in a crash loop, and a MySQL that restarts unfenced (``--no-defaults``).

The cluster metadata holds each server's `PolledServer.unproven_boot`, and whether it ignored its persisted settings at
that start. It does so twice, because leaders of earlier releases maintain only `Metadata.boots`. Their start times are
late by the duration of a poll, so they also mark a server that merely stalled.
"""

from typing import Final

from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.store.metadata import Boot, Changes, Metadata, SourceStarts
from kingbus_node.util.addresses import Address

CRASH_LOOP: Final = 3
"""The number of restarts within `_CRASH_WINDOW` that make a crash loop."""
_CRASH_WINDOW: Final = 600  # seconds


def start_changes(source: Address, status: PolledServer, metadata: Metadata) -> Changes:
    """Return the change that records the source's current start. A restart after a drain is no crash."""
    known = metadata.source_starts
    if known is None or known.server != str(source) or str(source) in metadata.drained:
        return Metadata.source_starts.to(SourceStarts(str(source), status.boot, ()))
    if status.boot == known.last:
        return {}
    restarts = [*recent_restarts(source, metadata, status.boot), status.boot]
    return Metadata.source_starts.to(SourceStarts(str(source), status.boot, restarts))


def recent_restarts(source: Address, metadata: Metadata, now: float) -> list[int]:
    """Return the times of the source's recent restarts. `now` is by the source's clock."""
    known = metadata.source_starts
    restarts = known.restarts if known is not None and known.server == str(source) else ()
    return [time for time in restarts if abs(now - time) < _CRASH_WINDOW]


def describe_restarts(count: int) -> str:
    return f"has restarted {count} times in the last {_CRASH_WINDOW // 60} minutes"


def ignores_persisted_settings(endpoint: Address, status: PolledServer, metadata: Metadata) -> bool:
    """Return whether a MySQL has come up unfenced from a restart, although its persisted settings fence it."""
    if status.unproven_boot is None or not status.starts_fenced:
        return False
    exact = metadata.exact_boots.get(str(endpoint))
    last = metadata.boots.get(str(endpoint))
    if exact is not None and exact.time == status.unproven_boot:
        return exact.ignored
    if last is None:
        return False
    # A late start time is still a moment at which that server ran, so only a later one is another start.
    has_restarted = last == exact or status.unproven_boot > last.time
    if has_restarted and not status.mode_changed:
        return status.access.mode is not AccessMode.FENCED
    # No exact time confirms an earlier release's mark. It counts for a source, but blocks no read-only candidate.
    return last.ignored and (exact is not None or status.access.mode is AccessMode.READ_WRITE)


def boot_changes(endpoint: Address, status: PolledServer, metadata: Metadata) -> Changes:
    """Return the changes to the metadata that record a server's current start."""
    boot = None
    if status.unproven_boot is not None and status.starts_fenced:
        boot = Boot(status.unproven_boot, ignores_persisted_settings(endpoint, status, metadata))
        exact = metadata.exact_boots.get(str(endpoint))
        last = metadata.boots.get(str(endpoint))
        if boot.ignored and exact is None and last is not None and boot.time <= last.time:
            return {}  # a record would confirm a mark that may be false
    changes: Changes = {}
    for key, boots in ((Metadata.boots, metadata.boots), (Metadata.exact_boots, metadata.exact_boots)):
        if boots.get(str(endpoint)) != boot:
            changes |= key.to({name: item for name, item in {**boots, str(endpoint): boot}.items() if item})
    return changes
