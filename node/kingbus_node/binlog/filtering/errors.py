"""The error that stops a filtered dump."""

from __future__ import annotations


class UnfilterableError(Exception):
    """A transaction that can be neither sent nor hidden. The message completes "it …", and quotes nothing of it."""
