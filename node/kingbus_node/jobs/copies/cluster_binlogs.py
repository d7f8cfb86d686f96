"""The binlogs of a running cluster, as a command reads them."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Generator

from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.stream import EventBlock


class ClusterBinlogs(ABC):
    """The files that the nodes serve."""

    @abstractmethod
    def files(self) -> list[str]:
        """Return their names, oldest first."""

    @abstractmethod
    def find(self, gtid: str) -> FilePosition | None:
        """Return where a transaction starts, or None if no file has it."""

    @abstractmethod
    def read(self, start: FilePosition) -> Generator[bytes | EventBlock]:
        """Yield a file's first event, and its events from `start` on."""

    def read_from_gtid(self, gtid: MariadbGtid) -> Generator[bytes | EventBlock]:
        """Implement `history.ReadLog`."""
        if (start := self.find(str(gtid))) is not None:
            yield from self.read(start)
