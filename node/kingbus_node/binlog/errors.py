"""The exception that this package raises."""

from __future__ import annotations


class BinlogError(ValueError):
    """Corrupt, truncated or unsupported binlog data or GTID text. `offset`: where in the input, if known."""

    def __init__(self, message: str, offset: int | None = None) -> None:
        super().__init__(message if offset is None else f"{message} (at offset {offset})")
        self.offset = offset
