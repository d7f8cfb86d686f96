"""The problems behind a health state, merged and summarized."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.util import older_nodes

SUMMARY_LENGTH: Final = 95
"""With its label and the health state, the first line of `kingbus status` then has at most 120 characters."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem that affects the cluster's health."""

    summary: str
    reason: str = ""
    advice: str = ""
    nodes: Sequence[str] = ()

    def __str__(self) -> str:
        line = ": ".join(filter(None, (", ".join(self.nodes), self.summary, self.reason)))
        return f"{line}. {self.advice}" if self.advice else line


def merge(findings: Iterable[Finding]) -> list[Finding]:
    """Combine the findings that several nodes share, and state each reason and each piece of advice once."""
    given = list(findings)
    merged: dict[tuple[str, str], Finding] = {}
    first_summary: dict[str, str] = {}  # by reason
    for finding in given:
        reason = finding.reason
        for other in given:  # a consequence often ends with its cause, which has a finding of its own
            if other.reason and other.summary != finding.summary:
                reason = reason.removesuffix(f": {other.reason}").replace(f": {other.reason}; ", "; ")
        if first_summary.setdefault(reason, finding.summary) != finding.summary:
            reason = ""
        key = (finding.summary, reason)
        if key not in merged:
            repeated = any(finding.advice == other.advice for other in merged.values())
            merged[key] = replace(finding, reason=reason, advice="" if repeated else finding.advice)
        merged[key] = replace(merged[key], nodes=sorted({*merged[key].nodes, *finding.nodes}))
    return list(merged.values())


def summarize(findings: Sequence[Finding]) -> str:
    """Return one line of at most `SUMMARY_LENGTH` characters about the first finding, which must exist. It counts all
    the others, because each of them is listed.
    """
    first = findings[0]
    if len(findings) == 1 and shorten(str(first)) == str(first):
        return str(first)
    nodes = sorted({node for finding in findings if finding.summary == first.summary for node in finding.nodes})
    others = len(findings) - 1
    more = f" (and {others} more {'problem' if others == 1 else 'problems'})" if others else ""
    limit = SUMMARY_LENGTH - len(more)
    line = ": ".join(filter(None, (", ".join(nodes), first.summary)))
    if len(line) > limit and nodes:
        line = f"{len(nodes)} {'node' if len(nodes) == 1 else 'nodes'}: {first.summary}"
    return shorten(line, limit) + more


def shorten(text: str, limit: int = SUMMARY_LENGTH) -> str:
    """Return `text` as one line of at most `limit` characters. Cut between words, never inside a link."""
    return textwrap.shorten(text, limit, placeholder="…", break_on_hyphens=False)


def findings_of(health: object) -> list[Finding]:
    """Return the findings of a `Health` in JSON form. A node of an older release sends only ``text``."""
    if not isinstance(health, dict) or health.get("state") == "healthy":
        return []
    if listed := health.get("findings"):
        return [Finding(item["summary"], item["reason"], item["advice"], item["nodes"]) for item in listed]
    return [Finding(*problem) for problem in older_nodes.split_health(str(health.get("text")))]
