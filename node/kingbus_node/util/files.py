"""Writes a file that appears under its name only once it is whole. The log's own files use `store.durable`."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO


@contextlib.contextmanager
def whole_file(path: Path, mode: int = 0o600, *, temporary: str = "", replace: bool = True) -> Iterator[BinaryIO]:
    """Yield a new file with the permissions `mode`, then sync it and give it the name `path`. Raises OSError.

    `temporary` is its name until then. The default is unique; with a fixed one, a later run removes what a kill left.
    Without `replace`, an existing file stays, and raises FileExistsError.
    """
    part = path.with_name(temporary or f".{path.name}.{os.urandom(8).hex()}.partial")
    part.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        (os.replace if replace else os.link)(part, path)
    finally:
        part.unlink(missing_ok=True)
