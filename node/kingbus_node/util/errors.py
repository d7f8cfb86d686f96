"""The exception for a rejected command."""

from enum import Enum

from kingbus_node.util.problems import AnyCause, ProblemError, Text


class Rejection(Enum):
    """The kinds of rejection. The numbers are part of the peer protocol, and the admin API uses them as statuses."""

    MALFORMED = 400
    FORBIDDEN = 403
    NOT_FOUND = 404
    CONFLICT = 409  # the state of the cluster or of a server does not allow the command
    WRONG_FORMAT = 415
    INVALID = 422  # well-formed, but with a value that cannot be used
    INTERNAL = 500
    UNSUPPORTED = 501
    REMOTE_FAILED = 502  # the leader or a server failed; the command may have taken effect
    UNAVAILABLE = 503
    TIMED_OUT = 504

    @classmethod
    def _missing_(cls, _value: object) -> Rejection:
        """Accept a kind that only a newer leader knows."""
        return cls.REMOTE_FAILED


class CommandRejected(ProblemError):
    """A command was rejected, for a reason that is shown to the client.

    :param retryable: no node could run the command just now, so a retry may succeed
    :param extra: further fields of the error, for programs
    """

    def __init__(
        self,
        summary: Text,
        kind: Rejection = Rejection.CONFLICT,
        /,
        *,
        cause: AnyCause = "",
        advice: Text = "",
        retryable: bool = False,
        **extra: object,
    ) -> None:
        super().__init__(summary, code=kind.name.lower(), cause=cause, advice=advice)
        self.kind = kind
        self.retryable = retryable
        self.extra = extra
