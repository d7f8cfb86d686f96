"""Keeps a running node's `LiveConfig` in step with its configuration file.

1. A file is read only once it has been unchanged for a second, or on request. The first half of a file that is still
   being written may be valid, and would then turn off whatever the second half turns on.
2. A file is accepted or refused as a whole. A refused one is tried again every second, because the remedy need not
   change it: a file that it names may arrive, or a promotion may end.
"""

import hashlib
import logging
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from kingbus_node.api.cluster import ConfigStatus
from kingbus_node.config.live import LiveConfig, changed_keys, with_live_keys
from kingbus_node.config.loader import ConfigError, configuration_files, load
from kingbus_node.config.schema import Config
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.reloading import Stamp, stamp
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

_INTERVAL: Final = 1.0


class ConfigWatcher(Background):
    """The only writer of a node's `LiveConfig`. Thread-safe. Call `start` and `stop` once each."""

    def __init__(self, path: Path, live: LiveConfig, check: Callable[[Config, Config], None]) -> None:
        """`check` gets the configuration in effect and the next one, and raises ConfigError to refuse the change."""
        self._path = path
        self._files = configuration_files(path)
        self._live = live
        self._check = check
        self._lock = threading.Lock()
        self._status = _status_of(live.current)
        self._changed_at = time.monotonic()
        self._accepted: Stamp | None = None
        self._previous: Stamp | None = None  # at the last `poll`
        super().__init__("config", 5 * _INTERVAL)

    def start(self) -> None:
        """Read the file, which may have changed while the node was starting, and watch it from then on."""
        self.reload()
        super().start()

    def status(self) -> ConfigStatus:
        age = round(time.monotonic() - self._changed_at, 1)
        return replace(self._status, age_seconds=age, path=str(self._path.absolute()))

    def reload(self) -> ConfigStatus:
        """Read the file now, and put it into effect unless the result has an ``error``."""
        with self._lock:
            while not self._load(self._stamp()):
                time.sleep(_INTERVAL)
            return self.status()

    def poll(self) -> None:
        """Read the file if it is not in effect, and has not changed since the last call."""
        with self._lock:
            found = self._stamp()
            if found == self._previous and found != self._accepted:
                self._load(found)
            self._previous = found

    def _run(self) -> None:
        while not self._stopping.wait(_INTERVAL):
            self.poll()

    def _stamp(self) -> Stamp:
        return stamp(self._files)

    def _load(self, found: Stamp) -> bool:
        """Accept or refuse the file whose stamp is `found`. Do neither, and return False, if it changes meanwhile."""
        running = self._live.current
        warnings = list[str]()
        self._files = configuration_files(self._path)
        try:
            digest = self._digest()
            wanted = load(self._path, warn=warnings.append, reloading=True)
            if self._stamp() != found:
                return False
            config = with_live_keys(running, wanted)
            if config != running:
                self._check(running, config)
        except ConfigError as error:
            self._refuse(_on_one_line(error))
            return True
        applied = changed_keys(running, config)
        waiting = changed_keys(config, wanted)
        if applied:
            self._live.replace(config)
            self._changed_at = time.monotonic()
            logger.info("reloaded %s: %s changed", self._path, ", ".join(applied))
        if applied or waiting != list(self._status.needs_restart):
            for warning in warnings:
                logger.warning("%s", warning)
            if waiting:
                logger.warning("restart this node to apply the changes of %s", ", ".join(waiting))
        self._accepted = found
        self._status = replace(_status_of(config), needs_restart=waiting, file_sha256=digest)
        return True

    def _digest(self) -> str:
        try:
            return hashlib.sha256(self._path.read_bytes()).hexdigest()
        except OSError:
            return ""  # `load` says why

    def _refuse(self, why: Text) -> None:
        if why != self._status.error:
            logger.error("cannot reload the configuration, keeping the previous one: %s", why)
        self._accepted = None
        self._status = replace(self._status, error=why)


def _on_one_line(error: ConfigError) -> Message:
    """Return all problems of a file on one line. Only the plain lines among them can be indented."""
    lines = [line if isinstance(line, Message) else line.strip() for line in error.problems]
    return Message(error.where, ": ", Message.join("; ", lines))


def _status_of(config: Config) -> ConfigStatus:
    return ConfigStatus([str(server) for server in config.source.servers], config.source.failover.mode)
