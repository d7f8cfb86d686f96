"""Finds the earliest expiry among certificates."""

import time
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path

from kingbus_node.util import text_files
from kingbus_node.util.reloading import Stamp, stamp

_SHORT = 56 * 86400.0
"""Lifetime in seconds up to which a certificate is assumed to be renewed automatically."""


def earliest_expiry(files: Iterable[Path]) -> int | None:
    """Return the earliest expiry of these certificates in Unix seconds, or None if none is readable and counts.

    A short-lived certificate counts only in the last quarter of its life; otherwise it would always expire soon.
    """
    periods = [_validity(file, stamp([file])) for file in files]
    return min((end for start, end in filter(None, periods) if _is_expiry_relevant(start, end)), default=None)


def _is_expiry_relevant(start: int, end: int) -> bool:
    return end - start > _SHORT or end - time.time() < (end - start) / 4


@lru_cache(maxsize=16)
def _validity(file: Path, _: Stamp) -> tuple[int, int] | None:
    """Return the validity period in Unix seconds. The stamp is part of the cache key, so a changed file is reread."""
    try:
        from cryptography import x509  # slow to import, and a node may have no certificate to watch

        certificate = x509.load_pem_x509_certificate(text_files.read_bytes(file))
    except OSError, ValueError:
        return None
    return int(certificate.not_valid_before_utc.timestamp()), int(certificate.not_valid_after_utc.timestamp())
