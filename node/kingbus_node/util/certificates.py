"""When certificates end."""

from __future__ import annotations

import time
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path

from kingbus_node.util import text_files
from kingbus_node.util.files import Stamp, stamp

_SHORT = 56 * 86400.0
"""Seconds. Whose certificates live no longer than that has a program that renews them."""


def first_end(files: Iterable[Path]) -> int | None:
    """When the first of these certificates ends, in Unix seconds. None if there is none that can be read.

    Short-lived ones count when a quarter of their life is left: else they would always be about to end.
    """
    lives = [_life(file, stamp([file])) for file in files]
    return min((end for begin, end in filter(None, lives) if _counts(begin, end)), default=None)


def _counts(begin: int, end: int) -> bool:
    return end - begin > _SHORT or end - time.time() < (end - begin) / 4


@lru_cache(maxsize=16)
def _life(file: Path, _: Stamp) -> tuple[int, int] | None:
    """From when to when it is valid. The file is read again when its stamp is another one."""
    try:
        from cryptography import x509  # slow to import, and a node may have no certificate to watch

        found = x509.load_pem_x509_certificate(text_files.read_bytes(file))
    except (OSError, ValueError):
        return None
    return int(found.not_valid_before_utc.timestamp()), int(found.not_valid_after_utc.timestamp())
