"""Keeps a program that reads ``cluster/HOST/`` from missing an edit of the shared files, which are not links there.

Every node imports this module, so it loads `files` only for such a directory.
"""

import contextlib
import logging
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from kingbus_node.config.loader import ConfigError
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files.layout import RECORD
from kingbus_node.util.problems import Message
from kingbus_node.util.reloading import stamp
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

logger = logging.getLogger(__name__)

_LOCK_WAIT: Final = 10.0  # nodes that start together merge in turn
_INTERVAL: Final = 2.0


def missing_edits(path: Path) -> Message | None:
    """Return a warning if the configuration `path` is a host's copy that lacks edits of the shared files."""
    if (top := _cluster_directory(path)) is None:
        return None
    from kingbus_node.jobs.cluster_files.files import ClusterFiles

    home = path.absolute().parent
    try:
        if ClusterFiles(top).outdated(home.name):
            return Message(f"{home} lacks edits of the files in {top}. It gets them with ", suggest("config apply"))
    except (ConfigError, OSError) as error:
        return Message(f"cannot tell whether {home} has the edits of the files in {top}: ", error)
    return None


def follow_shared_files(path: Path, note: Callable[[str], object]) -> None:
    """Bring a node's directory up to date, if it is a host's copy. From then on, log the edits that it lacks.

    ``kingbus node`` calls this at its start.
    """
    if (top := _cluster_directory(path)) is None:
        return
    with contextlib.suppress(ConfigError, OSError):  # `_watch` reports what is missing
        # Only the directory's owner merges. Another user would write private files that the owner cannot read.
        if top.stat().st_uid == os.geteuid():
            _merge(path, top, note)
    threading.Thread(target=_watch, args=(path, top), name="shared-files", daemon=True).start()


def _cluster_directory(path: Path) -> Path | None:
    """Return the cluster's directory if `path` is the configuration in one of its hosts' subdirectories.

    Return None for any other file, also for such a subdirectory that has been copied elsewhere, as to its host.
    """
    home = path.absolute().parent
    is_inside = all(map(os.path.exists, (home / RECORD, home.parent / path.name, home.parent / "env")))
    return home.parent if is_inside else None


def _merge(path: Path, top: Path, note: Callable[[str], object]) -> None:
    """Write the edits of the cluster's directory `top` to the hosts' copies. Wait a little while it is locked."""
    from kingbus_node.jobs.cluster_files.files import ClusterFiles, locked

    for _ in polling(_LOCK_WAIT, 0.1):
        if missing_edits(path) is None:  # nothing was edited, or another node has merged it meanwhile
            return
        try:
            with locked(top):
                files = ClusterFiles(top)
                files.write()
        except OperationError as error:  # another process has the lock, or two edits conflict
            if error.reason is Reason.BUSY:
                continue
            note(str(error))
        else:
            note(" ".join([f"Merged the edits in {top} into the hosts' directories.", *files.notes]))
        return


def _watch(path: Path, top: Path) -> None:
    """Log a warning whenever the cluster's directory `top` has changed, and the host's copy lacks those edits.

    It only warns: a merge at any moment could take the lock from a command, or copy half of an edit.
    """
    checked = None
    while True:
        time.sleep(_INTERVAL)
        with contextlib.suppress(OSError):
            if (found := stamp(sorted(top.iterdir()))) != checked and (warning := missing_edits(path)):
                logger.warning("%s", warning)
            checked = found
