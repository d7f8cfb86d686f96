"""The benchmark's own exception."""

from __future__ import annotations


class BenchmarkError(Exception):
    """A measurement could not be taken, or would be invalid."""
