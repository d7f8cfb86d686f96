"""Looks for files without hiding errors, and writes whole files. The log's own files use `store.durable`."""

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

FILE_MODE: Final = 0o640
DIRECTORY_MODE: Final = 0o750
"""The modes that mysqld gives its binlogs, for files with rows that a group may share."""


def exists(path: Path) -> bool:
    """Like `Path.exists`, which takes every error for a missing file. These three functions raise OSError instead."""
    return _mode(path) != 0


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path))


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path))


def _mode(path: Path) -> int:
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError, ValueError:  # the last is for NUL, which no file's name has
        return 0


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
