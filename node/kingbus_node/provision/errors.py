"""The error of every step that works on a server with the DBA's account."""

from __future__ import annotations


class ProvisionError(Exception):
    """A refusal or a failure. The message is shown to users, and never contains a password."""
