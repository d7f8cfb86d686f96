"""Unpacks the project's own tarballs, and those whose checksum is pinned."""

from __future__ import annotations

import tarfile


def unpack(archive, directory):
    """Extract an open tarball. Debian 12's Python has no extraction filters, and later ones warn unless one is set."""
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(directory)
