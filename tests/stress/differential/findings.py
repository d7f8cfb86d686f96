"""The result of one part of the differential run."""

from dataclasses import dataclass, field

_SHOWN = 20


@dataclass
class Findings:
    """The number of comparisons, and a description of each one that failed."""

    compared: int = 0
    differences: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return "\n".join(
            (f"{len(self.differences)} differences in {self.compared} comparisons", *self.differences[:_SHOWN])
        )
