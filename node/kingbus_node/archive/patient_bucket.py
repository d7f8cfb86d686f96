"""The object store client of commands. A node retries in its own loops, but a command would lose hours of work."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeVar

from kingbus_node.archive.bucket import Bucket, NoObjectError
from kingbus_node.archive.store_errors import OutageError
from kingbus_node.util.backoff import Backoff

logger = logging.getLogger(__name__)

PATIENCE: Final = 30.0  # seconds from a request's first failure, after which it is not repeated again
_FIRST_PAUSE: Final = 0.5
_LONGEST_PAUSE: Final = 4.0
_T = TypeVar("_T")


class PatientBucket(Bucket):
    """A `Bucket` that repeats every request during a short outage of the store. Other errors are raised at once."""

    def create(self, name: str, data: bytes) -> bool:
        return _patiently(partial(self._create_or_find, name, data))

    def read(self, name: str, end: int) -> bytes:
        return _patiently(partial(super().read, name, end))

    def list_indexes(self, directory: str, after: int) -> list[int]:
        return _patiently(partial(super().list_indexes, directory, after))

    def directories(self) -> Sequence[str]:
        return _patiently(super().directories)

    def remove(self, name: str) -> None:
        _patiently(partial(super().remove, name))

    def _list_page(self, directory: str, after: str) -> list[tuple[str, float]]:
        return _patiently(partial(super()._list_page, directory, after))

    def _create_or_find(self, name: str, data: bytes) -> bool:
        if super().create(name, data):
            return True
        try:
            self.read(name, 1)
        except NoObjectError as error:  # the client reports S3's ConditionalRequestConflict as "already exists"
            raise OutageError(f"cannot write to {self.url}: it reports a conflict at {name}") from error
        return False


def _patiently(request: Callable[[], _T]) -> _T:
    try:
        return request()
    except OutageError as error:
        logger.warning("%s. Trying again for %.0f s", error, PATIENCE)
    deadline, backoff = time.monotonic() + PATIENCE, Backoff(_FIRST_PAUSE, _LONGEST_PAUSE)
    while True:
        time.sleep(backoff.next())
        try:
            return request()
        except OutageError:
            if time.monotonic() > deadline:
                raise
