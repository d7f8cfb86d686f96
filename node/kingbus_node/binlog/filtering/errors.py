"""The error that stops a filtered dump."""

from __future__ import annotations


class UnfilterableError(Exception):
    """A transaction that can be neither sent nor hidden. The message completes "it …", and quotes nothing of it.

    Keep the message under 100 characters: a replica cuts off the end of a long error, which says what to do next.
    """
