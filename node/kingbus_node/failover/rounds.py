"""Repeats a task beside the controller, whose own rounds a promotion or a hung server can delay."""

import contextlib
import logging
from collections.abc import Callable, Iterator

from kingbus_node.config.loader import ConfigError
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.util import runtime

logger = logging.getLogger(__name__)


@contextlib.contextmanager
def repeating(name: str, interval: float, task: Callable[[], None]) -> Iterator[None]:
    """Run `task` in a thread of this name, after each pause of `interval` seconds, for the duration of the block."""
    stopped = runtime.Event()

    def run() -> None:
        while not stopped.wait(interval):
            try:
                task()
            except (ConsensusError, ConfigError) as error:
                logger.debug("%s skipped a round: %s", name, error)
            except Exception:
                logger.exception("unexpected error in %s", name)

    thread = runtime.Thread(target=run, name=name, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
