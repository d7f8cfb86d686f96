"""Waits for a new archive's first binlog, against which a backup checks its server.

In the store, an archive before its first upload looks like a wrong ``archive.url``. Only the cluster can tell which.
"""

from contextlib import suppress
from typing import Final

from kingbus_node.api.binlogs import ArchiveStatus
from kingbus_node.api.connection import AdminError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.ranges import end_state
from kingbus_node.archive.select_archive import NoArchiveError
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.context import JobContext
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

_WAIT: Final = 60.0  # seconds
_UNCONFIRMED_WAIT: Final = 10.0  # while neither the cluster nor the store shows that an upload is coming
_POLL_INTERVAL: Final = 0.5


def await_archive(context: JobContext, server: Address | None) -> ArchiveCatalog:
    """Open the archive for a backup of `server`, once it has a binlog. Raises OperationError, ConfigError and
    StoreError.
    """
    # The store has no such archive: either the first upload is still to come, or the URL or the name is wrong.
    with suppress(NoArchiveError):
        if _has_binlog(catalog := context.open_archive()):
            return catalog
    url = context.archive_config.archive.url
    knows_cluster = server is None or context.knows_cluster  # a backup of a named server needs no cluster
    is_expected = False  # the cluster has an archive, or may have one
    for waited in polling(_WAIT, _POLL_INTERVAL, context.observer.check_interrupt):
        status: ArchiveStatus | None = None
        if knows_cluster:
            # A cluster that does not answer is asked again in the next round.
            with suppress(AdminError):
                cluster = context.client.status()  # first, so that the store has every object that this counts
                status = cluster.archive
                is_expected |= status is not None or cluster.leader is None  # only a leader reports the archive
        try:
            if _has_binlog(catalog := context.open_archive()):
                return catalog
        except NoArchiveError as error:
            if not is_expected and waited >= _UNCONFIRMED_WAIT:  # nothing suggests that an upload is coming
                raise
            if status is not None and status.parcels:  # the number of objects that it has uploaded
                raise _uploaded_elsewhere(context, status) from error
        if status is not None and status.trouble:  # the leader reports why its uploads fail
            raise OperationError("the cluster cannot upload its first binlog", Reason.BACKUP, cause=status.trouble)
        context.observer.note_once(f"There are no binlogs in {url} yet. Waiting for the first upload …")
    raise OperationError(
        f"no binlog was uploaded to {url} within {_WAIT:g} s", Reason.BACKUP, advice=Message("See ", suggest("status"))
    )


def _uploaded_elsewhere(context: JobContext, status: ArchiveStatus) -> OperationError:
    """Return the error for a cluster that has an archive, but not where this command looks."""
    missing = "archive"
    advice = "Check the prefix in archive.url"
    if context.archive_name:
        missing += f" {context.archive_name}"
        advice += ", and --archive"
    url = context.archive_config.archive.url
    return OperationError(
        f"found no {missing} in {url}, but the cluster has uploaded binlogs to {status.url}",
        Reason.BACKUP,
        advice=advice,
    )


def _has_binlog(catalog: ArchiveCatalog) -> bool:
    """Return False if the archive has only cluster metadata, from before the source's first event."""
    return end_state(catalog).file is not None
