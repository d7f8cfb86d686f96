"""Find the keys that several changes of a mistake have, in bounded memory. No I/O but a temporary file."""

import tempfile
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

import numpy as np

from kingbus_node.binlog.scan import Bools, Ints
from kingbus_node.jobs.recovery.undo.groups import Group

_AT_ONCE: Final = 2_000_000  # hashes


class RepeatedKeys:
    """The hashes of the row keys that occur in more than one change. It is false if there are none.

    Such changes have to be checked one by one. So if two different keys have the same hash, that only costs time.
    """

    def __init__(self, groups: Iterable[Group]) -> None:
        """Write the hashes of all keys to a file, and then find those that occur twice."""
        with tempfile.TemporaryFile(prefix="kingbus-undo-") as file:
            for first, *others in map(_hashes, groups):  # holds no group while the next one is built
                changed_keys = (other[other != first] for other in others)  # an update has an unchanged key only once
                file.write(np.concatenate([first, *changed_keys]).tobytes())
            # Each round reads the whole file, and sorts only the share of the hashes that fits into memory.
            rounds = file.tell() // (8 * _AT_ONCE) + 1
            found = []
            for number in range(rounds):
                file.seek(0)
                chunks = (np.frombuffer(chunk, np.int64) for chunk in iter(partial(file.read, 8 * _AT_ONCE), b""))
                hashes = np.concatenate([np.empty(0, np.int64), *(some[some % rounds == number] for some in chunks)])
                hashes.sort()
                found.append(np.unique(hashes[1:][hashes[1:] == hashes[:-1]]))
        self._hashes = np.sort(np.concatenate(found))

    def __len__(self) -> int:
        return len(self._hashes)

    def among(self, group: Group) -> Bools:
        """Return for each change of a group whether another change has one of its keys."""
        known = self._hashes
        repeated = np.zeros(len(group.steps), np.bool_)
        if not len(known):
            return repeated
        for hashes in _hashes(group):
            repeated |= known[np.searchsorted(known, hashes).clip(max=len(known) - 1)] == hashes
        return repeated


def _hashes(group: Group) -> Iterator[Ints]:
    """Yield the hashes of the rows' keys: one array for the keys after the changes, and one for those before them.

    Inserts and deletes have only one of the two. So do updates, if none of them has changed its key.
    """
    table = group.table
    before = group.before
    after = group.after
    if before and after and not any(before.columns.differs_from(after.columns, position) for position in table.key):
        before = None
    for images in filter(None, (after, before)):
        yield np.fromiter(map(hash, images.forms(table.key)), np.int64, len(group.steps)) ^ hash(table.name)
