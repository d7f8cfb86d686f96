"""Watches for archives that earlier clusters left at ``archive.url``, while this node has no cluster."""

import logging
import re
import threading
from collections.abc import Callable, Sequence
from typing import Final

from kingbus_node.archive.bucket import Bucket
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.store.errors import StoreError
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

_NAME: Final = re.compile(r"[0-9a-f]{16}")
_INTERVAL: Final = 5.0
_FIRST_LIST_WAIT: Final = 5.0  # seconds for which `warnings` waits for the first answer of the store


def archive_names(bucket: Bucket) -> list[str]:
    """Return the names of the archives in a bucket, without other directories there. Raises BucketError."""
    return [name for name in bucket.directories() if _NAME.fullmatch(name)]


class ExistingArchives(Background):
    """A watcher for archives of earlier clusters. It has its own thread, so status never waits for it. Thread-safe."""

    def __init__(self, settings: ArchiveSettings, is_empty: Callable[[], bool]) -> None:
        """`is_empty` returns whether the node still has no cluster."""
        self._settings = settings
        self._is_empty = is_empty
        self._names: Sequence[str] = ()
        self._error = "the object store has not responded"
        self._listed = threading.Event()
        super().__init__("existing-archives", stop_timeout=0)  # it does not wait for a request in flight

    def advice(self) -> Text:
        """Return what to do with an empty node if the archive holds binlogs; else an empty string."""
        if not self._names:
            return ""
        return Message(
            f"this node's data directory is empty, and {self._settings.url} already holds binlogs: add this node "
            "from a member of its cluster, or run ",
            suggest("init --from-archive"),
            " if all nodes are lost",
        )

    def warnings(self) -> list[Text]:
        """Return the warnings for a new, empty cluster that is about to start on this node."""
        self._listed.wait(_FIRST_LIST_WAIT)
        if self._names:
            name = self._names[0] if len(self._names) == 1 else "NAME"
            warning = Message(
                f"{self._settings.url} already holds binlogs ({', '.join(self._names)}). This cluster does not serve "
                "them, and starts a second archive there. To continue the old one instead, stop this node, empty its "
                "data directory, and run ",
                suggest("init --from-archive --archive", name),
            )
            return [warning]
        return [f"could not check whether the archive already holds binlogs: {self._error}"] if self._error else []

    def _run(self) -> None:
        while self._is_empty() and not self._stopping.is_set():
            try:
                names = archive_names(Bucket(self._settings))
            except (StoreError, OSError) as error:
                if str(error) != self._error:
                    logger.warning("%s", error)
                self._error = str(error)
            else:
                is_new = names and not self._names
                self._names = names
                self._error = ""
                if is_new:
                    logger.info("%s", self.advice())
            self._listed.set()
            self._stopping.wait(_INTERVAL)
