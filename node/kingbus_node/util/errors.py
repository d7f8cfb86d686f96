"""The exception for a rejected command."""

from __future__ import annotations


class CommandRejected(Exception):
    """A command was rejected, for a reason that is shown to the client.

    :param status: the HTTP status code
    :param retryable: no node could run the command just now, so a retry may succeed
    :param extra: extra members of the problem details (RFC 9457), for programs
    """

    def __init__(self, status: int, detail: str, *, retryable: bool = False, **extra: object) -> None:
        super().__init__(detail)
        self.status = status
        self.retryable = retryable
        self.extra = extra
