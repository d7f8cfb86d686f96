"""The servers that are or may become the source, looked at all the time, each by a thread of its own: one that hangs
holds up no other.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.config import Address, SourceSettings
from kingbus_node.source.connection import Line, QueryError
from kingbus_node.source.errors import SourceError
from kingbus_node.source.managed import Look, ManagedServer
from kingbus_node.util.wakeup import Wakeup

logger = logging.getLogger(__name__)

_INTERVAL: Final = 1.0
_SELDOM: Final = 20.0
"""Seconds between two looks at what the reader's account may do."""
_FRESH: Final = 10.0
"""Seconds after which a look says nothing any more about now: one that is under way may take a while."""


_NOT_YET: Final = "it was not looked at yet"


@dataclass(frozen=True, slots=True)
class Seen:
    """The last look at a server, begun at `at` (`time.monotonic`). `error`: why it could not be looked at since."""

    look: Look | None = None
    error: str | None = _NOT_YET
    at: float = 0.0

    @property
    def present(self) -> Look | None:
        """The look, if it tells how it is now."""
        return self.look if self.error is None and self.silent_for < _FRESH else None

    @property
    def failed(self) -> bool:
        """Whether somebody tried to look at it, and could not."""
        return self.error is not None and self.error != _NOT_YET

    @property
    def silent_for(self) -> float:
        """Seconds since it has answered."""
        return time.monotonic() - self.at


MayChange = Callable[[Address, Look], bool]
"""Whether a server is ours to change: it shall begin closed, and have room for who acknowledges."""


class _Watch:
    def __init__(self, endpoint: Address, settings: SourceSettings, uuid: str, may_change: MayChange) -> None:
        self.seen = Seen(at=time.monotonic())
        self._may_change = may_change
        self._endpoint = endpoint
        self._settings = settings
        self._uuid = uuid
        self._closing = Wakeup()
        self._closed = False
        self._line = Line()
        self._thread = threading.Thread(target=self._run, name=f"watch-{endpoint}", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Quick, also while the server hangs."""
        self._closed = True
        self._closing.set()
        self._line.end()

    def _run(self) -> None:
        server: ManagedServer | None = None
        refused: str | None = None
        filters: tuple[str, ...] | None = None
        checked = 0.0
        while not self._closed:
            try:
                if server is None:
                    server = ManagedServer.connect(
                        self._endpoint, self._settings, self._uuid, self._closing, self._line.opened
                    )
                    checked, filters = 0.0, None
                begun = time.monotonic()
                if begun - checked > _SELDOM:
                    refused, checked = _refused(server, self._endpoint, self._settings), begun
                look = server.look()
                if filters is None:
                    filters = self._filters(look)
                if filters:
                    look = replace(look, lapses=(*look.lapses, *filters), unfit=(*look.unfit, *filters))
                if refused:
                    look = replace(look, unfit=(*look.unfit, refused))
                if look.begins_closed is False and self._may_change(self._endpoint, look):
                    with contextlib.suppress(QueryError):  # the look says what is missing
                        server.begin_closed()
                if look.crowded and self._may_change(self._endpoint, look):
                    logger.warning("%s is full of clients that wait: it gets more room", self._endpoint)
                    server.make_room()
            except SourceError as error:
                self._fail(str(error))
                if server is not None:
                    server.close()
                    server = None
            except Exception as error:
                logger.exception("looking at %s failed in a way that should not be possible", self._endpoint)
                self._fail(str(error))
            else:
                self.seen = Seen(look, None, begun)
            if not self._closed:
                self._closing.wait(_INTERVAL)
        if server is not None:
            server.close()
        self._line.hang_up()

    def _filters(self, look: Look) -> tuple[str, ...] | None:
        """See `ManagedServer.binlog_filters`; None: not now. By a connection of its own, for the answer may hang."""
        if look.waits and look.executed == (self.seen.look or look).executed:
            return None
        with contextlib.suppress(SourceError), ManagedServer.connect(self._endpoint, self._settings, self._uuid) as own:
            return own.binlog_filters()
        return None

    def _fail(self, error: str) -> None:
        seen = self.seen
        if error != seen.error and not self._closed:
            logger.info("%s cannot be looked at: %s", self._endpoint, error)
        self.seen = replace(seen, error=error)


def _refused(server: ManagedServer, endpoint: Address, settings: SourceSettings) -> str | None:
    try:
        return server.check_reader(endpoint, settings)
    except SourceError as error:  # though it answers its administrator
        return f"does not let the cluster in, which would read: {error}"


class Watching:
    """`close` once. For any thread."""

    def __init__(self, settings: SourceSettings, uuid: str, may_change: MayChange) -> None:
        """Looks at all of ``settings.servers``. `uuid`: by which they know this cluster."""
        self._watches = {one: _Watch(one, settings, uuid, may_change) for one in settings.servers}

    @property
    def seen(self) -> Mapping[Address, Seen]:
        """In the order of the configuration."""
        return {endpoint: watch.seen for endpoint, watch in self._watches.items()}

    def close(self) -> None:
        """Look no more."""
        for watch in self._watches.values():
            watch.close()
