"""The exception that this package raises."""

from __future__ import annotations


class BinlogError(ValueError):
    """Corrupt, truncated or foreign input. `offset` is the index of the offending byte or character, if known."""

    def __init__(self, message: str, offset: int | None = None) -> None:
        super().__init__(message if offset is None else f"{message} (at offset {offset})")
        self.offset = offset
