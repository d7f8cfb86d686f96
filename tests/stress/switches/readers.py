"""Compares the rows that a client gets from a node with those that the same client gets from a real replica."""

import threading
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple

from clients.recipes import NODE_PASSWORD, Recipes
from support.testbeds.proxy import CuttingProxy

from kingbus_node.demo.waiting import wait_until

_TIMEOUT = 180


class Row(NamedTuple):
    table: str
    id: int
    label: str
    written: int

    def __str__(self):
        return f"{self.table} ({self.id}, '{self.label}')"


class _HoldingProxy(CuttingProxy):
    """A proxy at which new connections wait while `is_open` is not set."""

    def __init__(self, port):
        self.is_open = threading.Event()
        self.is_open.set()
        super().__init__(port)

    def _connect(self, client):
        self.is_open.wait()
        return super()._connect(client)


class Reader:
    """A running client and its rows. It connects through a proxy, which also counts a library's silent reconnects."""

    def __init__(self, client, port, start):
        self.client = client
        self.rows = []
        self._seen = set()
        self._since = start.time or 0
        self._proxy = _HoldingProxy(port)
        client.start(Recipes(self._proxy.port, NODE_PASSWORD))

    @property
    def connections(self):
        return self._proxy.connections

    @contextmanager
    def absent(self):
        """Cut the client's connections. Its next ones succeed, but only after the context."""
        self._proxy.is_open.clear()
        self._proxy.cut_now()
        try:
            yield
        finally:
            self._proxy.is_open.set()

    def collect(self):
        """Add the client's new output to `rows`."""
        for change in self.client.new_changes():
            data = change["data"]
            row = Row(change["table"], int(data["id"]), data["label"], int(data["written"]))
            # Up to the start's own second, a client's rows depend on where files begin, also on real servers.
            if row.written <= self._since:
                continue
            if self.client.repeats_rows and row in self._seen:
                continue
            self._seen.add(row)
            self.rows.append(row)

    def ends_with(self, label):
        return bool(self.rows) and self.rows[-1].label == label

    def describe(self):
        return f"{len(self.rows)} rows over {self.connections} connections\n{self.client.log_tail()}"

    def close(self):
        self.client.close()
        self._proxy.close()


@dataclass(frozen=True)
class Twins:
    """Two runs of one client from the same start."""

    name: str
    at_node: Reader
    at_replica: Reader

    def compare(self, marker):
        """Wait until both have read the marker row. Raise AssertionError as soon as they differ, or one exits."""
        wait_until(lambda: self._have_read(marker), _TIMEOUT, f"{self.name} to read '{marker}'", found=self._describe)

    def compare_with_source(self, written):
        """Check that each table's rows end like those in `written`. The comparison with the twin covers the start."""
        for table in {row.table for row in self.at_node.rows}:
            rows = [row for row in self.at_node.rows if row.table == table]
            expected = [row for row in written if row.table == table][-len(rows) :]
            assert rows == expected, f"{self.name} and the source differ: {find_difference(rows, expected)}"

    def _have_read(self, marker):
        self.at_node.collect()
        self.at_replica.collect()
        assert not self.at_replica.client.has_exited(), f"{self.name} cannot read the replica: {self._describe()}"
        if not self.at_replica.ends_with(marker):
            return False
        difference = find_difference(self.at_node.rows, self.at_replica.rows)
        assert not difference, f"{self.name}: {difference}"
        assert not self.at_node.client.has_exited(), f"{self.name} has stopped for good: {self._last_words()}"
        return self.at_node.ends_with(marker)

    def _last_words(self):
        last_line = self.at_node.client.log_tail().rpartition("\n")[2]
        return f"{last_line}\n{self._describe()}"

    def _describe(self):
        return f"from the node {self.at_node.describe()}\nfrom the replica {self.at_replica.describe()}"


def find_difference(rows, expected):
    """Describe the first row that differs. Return '' if `expected` begins with `rows`."""
    for index, row in enumerate(rows):
        if index < len(expected) and row == expected[index]:
            continue
        if row in rows[:index]:
            return f"repeated row: {row}"
        if row in expected:
            return f"missed rows: {expected.index(row) - index}, from {expected[index]} until before {row}"
        _, found, table = row.label.partition(", in ")
        if found and table != row.table:
            return f"wrong table: {row}"
        return f"a row that the replica does not give: {row}"
    return ""
