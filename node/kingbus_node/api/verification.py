"""The result of verifying a node's log: see `store.verify`."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Corruption:
    file: str
    offset: int  # in the file
    entry: int  # the entry's index; 0 for the header block, or if unknown
    problem: str


@dataclass(slots=True)
class Report:
    segments: int = 0
    entries: int = 0
    transactions: int = 0
    bytes: int = 0  # read from the files
    gaps: str = ""  # GTIDs that are missing between others
    damages: list[Corruption] = field(default_factory=list)
