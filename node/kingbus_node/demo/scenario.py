"""The frame of every demo: a temporary directory, clean-up however it ends, timed messages, and the exit code."""

import tempfile
import time
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path
from typing import ClassVar

import pymysql
from rich.console import Console
from rich.text import Text

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import NodeFailed
from kingbus_node.demo.servers.instance import ServerFailed
from kingbus_node.demo.servers.packages import PackageError
from kingbus_node.demo.servers.releases import ServerBinaries, ServerMissing, demo_release, ensure
from kingbus_node.demo.servers.replication import ReplicationBroken
from kingbus_node.demo.waiting import Timeout
from kingbus_node.util.signals import interruptible

_INTERRUPTED = 130
_FAILURES = (ServerMissing, PackageError, ServerFailed, NodeFailed, ReplicationBroken, Timeout, pymysql.MySQLError)


class Scenario(ABC):
    """A demo that writes for `seconds`, and ends by comparing the data of two servers."""

    if_equal: ClassVar[str]
    """The message for a run that finds no difference."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._console = Console(highlight=False)
        self._started = time.monotonic()

    def run(self, flavor: Flavor) -> int:
        """Run the demo, print its result, and return the exit code: 0 only if the data is equal."""
        with interruptible():
            try:
                with self._console.status("getting the database server"):
                    binaries = ensure(demo_release(flavor, self._report), self._report)
                with tempfile.TemporaryDirectory(prefix="kingbus-demo-") as directory, ExitStack() as cleanup:
                    self._start(binaries, Path(directory), cleanup)
                    found = self._play()
            except _FAILURES as error:
                text = Text(f"The demo failed: {error}", style="bold red")
                Console(stderr=True, highlight=False).print(text, soft_wrap=True)
                return 1
            except KeyboardInterrupt:
                self._console.print("Interrupted. All demo processes have been stopped.")
                return _INTERRUPTED
        for difference in found:
            self._console.print(Text(f"DIFFERENT  {difference}", style="bold red"), soft_wrap=True)
        if found:
            return 1
        self._console.print(Text(self.if_equal, style="bold green"))
        return 0

    @abstractmethod
    def _start(self, binaries: ServerBinaries, directory: Path, cleanup: ExitStack) -> None:
        """Start the servers and nodes in `directory`, and have `cleanup` stop them."""

    @abstractmethod
    def _play(self) -> list[str]:
        """Run the steps, and return one sentence for each difference found at the end."""

    def _report(self, text: str, style: str = "") -> None:
        self._console.print(Text(f"{time.monotonic() - self._started:6.1f} s  {text}", style=style), soft_wrap=True)
