"""Recognizes what nodes of older releases say only in English.

The phrases are those that the releases send, so they must not change.

Besides the text of older nodes, `read_problem` and `without_cause` get those fields of the status that no release
sends with parts, such as ``protected.reasons``.
"""

from __future__ import annotations

from typing import Final

from kingbus_node.util.problems import Problem

UNKNOWN_STREAM_KIND: Final = "this node serves no streams of kind"
"""Begins the refusal of a stream. A refusal has no field but its text, so this release sends the phrase too."""

DIALING_TOO: Final = "a connection is being made the other way round"
"""The refusal of a link by a node that is dialing too. For the same reason, this release sends it as well."""

_MAX_CAUSES: Final = 20  # a server's error may have any number of colons, and a problem is rendered recursively


def needs_purged(replica_error: str) -> bool:
    """Return whether the error that a replica got says that its next binlog file is gone."""
    return "purged" in replica_error.lower() or "first log file" in replica_error


def refuses_field(refusal: str, name: str) -> bool:
    """Return whether the admin API has refused a request because it does not know the field `name`."""
    return f"{name}: unknown key" in refusal


def refuses_stream_kind(refusal: str) -> bool:
    return UNKNOWN_STREAM_KIND in refusal


def split_health(text: str) -> list[tuple[str, str]]:
    """Return the summary and the reason of each problem in a health text that came without findings."""
    parts = (part.partition(": ") for part in text.split("; "))
    return [(summary, reason) for summary, _, reason in parts]


def read_problem(text: str) -> Problem:
    """Return the problem, without a code, for a text of the form ``summary: cause: deeper cause``."""
    *summaries, deepest = text.split(": ", _MAX_CAUSES)
    problem = Problem("", deepest)
    for summary in reversed(summaries):
        problem = Problem("", summary, problem)
    return problem


def without_cause(text: str, cause: str) -> str:
    """Remove `cause` from each problem that ends with it, in a text that lists problems with semicolons."""
    return text.removesuffix(f": {cause}").replace(f": {cause}; ", "; ")
