"""Words the result of a comparison for a message."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kingbus_node.dbserver.fingerprints.model import Comparison, Difference


def describe_differences(differences: Iterable[Difference], limit: int = 10) -> str:
    """Return the first differences as one line, without a full stop."""
    return _some([str(difference) for difference in differences], limit)


def describe_not_compared(comparison: Comparison, limit: int = 3) -> str:
    """Return a sentence on the parts of definitions that could not be compared, or '' if there are none."""
    names = [f"{one.name.label} ({', '.join(one.parts)})" for one in comparison.not_compared]
    if not names:
        return ""
    return f"Not compared, because the two server versions may spell them differently: {_some(names, limit)}."


def _some(texts: Sequence[str], limit: int) -> str:
    more = [f"and {len(texts) - limit:,} more"] if len(texts) > limit else []
    return "; ".join([*texts[:limit], *more])
