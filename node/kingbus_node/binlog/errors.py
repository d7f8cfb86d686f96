"""The exceptions that this package raises."""


class BinlogError(ValueError):
    """Corrupt, truncated or unsupported binlog data or GTID text. `offset`: where in the input, if known."""

    def __init__(self, message: str, offset: int | None = None) -> None:
        super().__init__(message if offset is None else f"{message} (at offset {offset})")
        self.offset = offset


class UnfilterableError(Exception):
    """A transaction that can be neither sent nor hidden. The message completes "it …", and quotes nothing of it.

    Keep the message under 100 characters: a replica cuts off the end of a long error, which says what to do next.
    """
