"""Decides which servers are filtered replicas: they have every GTID but not every row, so GTIDs cannot reveal them.

A server becomes one when a node starts a filtered dump for it, and `Metadata.filtered_replicas` lists it from then on
(`filtered_recorder`). Only a command that has replaced its data, or an administrator, removes it from that list.
A server whose channel names a filtered user counts too, since it will be one as soon as it connects.

The same list holds the candidates that *may* lack rows for another reason, with a `Doubt` in place of the user. A
comparison can clear those, too. Earlier releases take them for filtered replicas, and so do not promote them either.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from kingbus_node.store.metadata import Changes, FilteredReplica, Metadata, without_member
from kingbus_node.util.eviction import choose_eviction
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

MAX_RECORDED: Final = 500
"""Some CDC clients take a new identity for each connection, and every segment's header repeats the metadata."""


class Doubt(StrEnum):
    """A reason why a server's GTIDs may not imply its rows. The values are stored in the log."""

    FILTER = "(a replication filter)"
    IGNORED_ERRORS = "(ignored errors)"
    DATA_ERROR = "(a replication error)"
    CRASH = "(a crash)"
    SAME_SERVER_ID = "(the same server_id)"
    IMPORT = "(an import)"
    DIFFERS = "(a difference)"
    FAILED_TRANSACTION = "(a failed transaction)"  # the only doubt that can end without a comparison
    REPEATED_TRANSACTION = "(a repeated transaction)"
    SKIPPED_TRANSACTION = "(a skipped transaction)"
    PARALLEL_APPLY = "(parallel apply)"

    @property
    def reason(self) -> str:
        """The doubt without its remedy, to follow the server's name."""
        if self is Doubt.DIFFERS:
            return "differs from the source"
        if self is Doubt.IMPORT:
            return "has missed an import that bypassed the source's binlog"
        if self is Doubt.PARALLEL_APPLY:
            return "may have wrong rows, because it has applied transactions in parallel where that is not safe"
        return f"may lack rows, because {_CAUSES[self]}"

    def describe(self, server: object, source: object) -> Message:
        """Return the reason and its advice, to follow the server's name."""
        return Message(f"{self.reason}. ", self.advice(server, source))

    def advice(self, server: object, source: object) -> Message:
        verify = suggest("replicas verify", server, "--clear-mark")
        rebuild = suggest("source rejoin", server, "--rebuild", "--from", source)
        if self is Doubt.DIFFERS:
            return Message("Rebuild it with ", rebuild, ", or repair it and run ", verify)
        if self is Doubt.IMPORT:
            alternative = Message("If you have loaded the same dump on both servers, run ", verify, " instead")
            return Message("When the import has finished, run ", rebuild, ". ", alternative)
        comparison = Message("To compare it with the source, run ", verify)
        if self is Doubt.PARALLEL_APPLY:
            others = "A source that was promoted, and backups of a candidate, may be affected too"
            return Message(comparison, f". {others}: see docs/tasks/upgrade.md#rows-after-parallel-apply")
        return comparison


_CAUSES: Final = {
    Doubt.FILTER: "it has run with a replication filter",
    Doubt.IGNORED_ERRORS: "it was set to ignore replication errors, or to skip or alter changes",
    Doubt.DATA_ERROR: "a replicated transaction did not match its data",
    Doubt.SAME_SERVER_ID: "it has run with the source's server_id",
    Doubt.CRASH: "it has restarted without a drain while innodb_flush_log_at_trx_commit or sync_binlog was not 1",
    Doubt.FAILED_TRANSACTION: "a replicated transaction has failed there, and is not known to have been applied since",
    Doubt.REPEATED_TRANSACTION: "it has applied a statement a second time after a crash",
    Doubt.SKIPPED_TRANSACTION: "its replication was restarted in a way that may have skipped a transaction",
}
_DOUBTS: Final = {doubt.value: doubt for doubt in Doubt}


@dataclass(frozen=True, slots=True)
class Filtered:
    """The evidence that a server is a filtered replica. `is_recorded`: the metadata lists it."""

    replica: str
    user: str
    is_recorded: bool

    @property
    def reason(self) -> str:
        """The evidence, to follow the server's name."""
        if not self.is_recorded:
            return f"is set up as a filtered replica: its user {self.user} has a table filter"
        return f"is a filtered replica: it has replicated as {self.user} with a table filter, so it lacks rows"

    def describe(self, remedy: Text) -> Message:
        """Return the reason and its advice, to follow the server's name."""
        return Message(f"{self.reason}. ", self.advice(remedy))

    def advice(self, remedy: Text) -> Text:
        """Return what to do. `remedy` is for a server that has already missed rows."""
        if not self.is_recorded:
            return "Give it another user"
        forget = suggest("replicas forget", self.replica, "--filtered")
        return Message(remedy, ". If its data was replaced since, run ", forget)


def replica_id(identity: str) -> str:
    """Convert a server's `ServerIdentity.key` to its `ReplicaReport.identity`, the ID in `kingbus replicas list`."""
    return without_member(identity).replace("server_id:", "server-").removeprefix("uuid:").lower()


def find_filtered(
    metadata: Metadata, identity: str, channel_users: Collection[str] = (), filtered_users: Collection[str] = ()
) -> Filtered | None:
    """Return why the server with this `ServerIdentity.key` is a filtered replica; None if it is not known to be one.
    `channel_users` are those with which it is configured to replicate from this cluster.
    """
    replica = replica_id(identity)
    if (user := _filtered_users(metadata).get(replica)) is not None:
        return Filtered(replica, user, is_recorded=True)
    return next((Filtered(replica, user, is_recorded=False) for user in channel_users if user in filtered_users), None)


def _filtered_users(metadata: Metadata) -> dict[str, str]:
    return {replica: user for replica, user in metadata.filtered_replicas if user not in _DOUBTS}


def find_doubt(metadata: Metadata, identity: str) -> Doubt | None:
    """Return the recorded doubt about the server with this `ServerIdentity.key`, or None."""
    return _DOUBTS.get(dict(metadata.filtered_replicas).get(replica_id(identity), ""))


def with_doubt(metadata: Metadata, identity: str, doubt: Doubt) -> Changes:
    """Return the change that records a doubt. It replaces an earlier one only if it is harder to settle."""
    earlier = find_doubt(metadata, identity)
    if earlier not in (None, Doubt.FAILED_TRANSACTION) and doubt not in (Doubt.IMPORT, Doubt.DIFFERS):
        return {}
    return with_filtered(metadata, {replica_id(identity): doubt.value})


def without_doubt(metadata: Metadata, identity: str) -> Changes:
    return without_filtered(metadata, replica_id(identity)) if find_doubt(metadata, identity) else {}


def unrecorded(metadata: Metadata, replicas: Mapping[str, str]) -> dict[str, str]:
    """Return those of `replicas`, which has the user of each ID, that the metadata should list and does not."""
    # The source replicates from nobody: a client has borrowed its identity. MySQL's replicas always send their UUID.
    skipped = {*_filtered_users(metadata), replica_id(metadata.source.identity)}
    needs_uuid = metadata.source.identity.startswith("uuid:")
    return {
        replica: user
        for replica, user in replicas.items()
        if replica not in skipped and not (needs_uuid and replica.startswith("server-"))
    }


def bounded(replicas: Mapping[str, str]) -> dict[str, str]:
    """Return at most `MAX_RECORDED` replicas. A user that keeps changing its identity displaces only its own."""
    kept = dict(replicas)
    while len(kept) > MAX_RECORDED:
        del kept[choose_eviction(kept)]
    return kept


def with_filtered(metadata: Metadata, replicas: Mapping[str, str]) -> Changes:
    listed = bounded(dict(metadata.filtered_replicas) | unrecorded(metadata, replicas))
    return Metadata.filtered_replicas.to([FilteredReplica(*item) for item in listed.items()])


def without_filtered(metadata: Metadata, replica: str) -> Changes:
    return Metadata.filtered_replicas.to([item for item in metadata.filtered_replicas if item.replica != replica])
