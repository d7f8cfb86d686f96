"""Formats the cluster's health for ``kingbus status``: a short first line, then each problem once."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import asdict
from typing import Final

from kingbus_node.api.cluster import Health
from kingbus_node.api.findings import Finding, findings_of, merge, shorten, summarize
from kingbus_node.cli.output import printable, text

_FIRST_LINE: Final = 110
"""The longest first line of an error. A prefix such as ``Unknown:`` keeps it within 120 characters."""
_CLAUSE_END: Final = re.compile(r"(?<=[:;.?]) |(?<=\),) ")


class HealthLines:
    """The cluster's health as ``kingbus status`` prints it, from the ``verdict`` of any release's status.

    :ivar state: healthy, degraded or down
    :ivar text: all problems in one string, for JSON and YAML
    :ivar headline: the state and the first problem, in one short line
    :ivar details: one line for each problem; empty if the headline says it all
    """

    def __init__(self, health: Health | None, *, skipped: str = "") -> None:
        """`skipped` describes the nodes that the client could not use, which make the cluster at best degraded."""
        self.state, self.text = (text(health.state), text(health.text)) if health else ("-", "-")
        findings = findings_of(asdict(health)) if health else []
        if skipped:
            findings.insert(0, Finding(skipped))
            healthy = self.state == "healthy"
            self.state, self.text = ("degraded", skipped) if healthy else (self.state, f"{skipped}; {self.text}")
        findings = merge(findings)
        # Escape first: it lengthens the line, and shortening that afterwards would cut off the count of problems.
        summary = summarize([_escaped(finding) for finding in findings]) if findings else shorten(self.text)
        self.headline = f"{self.state.capitalize()}: {summary}"
        self.details = [line for finding in findings if (line := printable(str(finding))) != summary]
        self._printed = "; ".join(map(str, findings))

    def join_unprinted(self, reasons: Iterable[str]) -> str:
        """Join `reasons` for a later row of the status, without the text that was already printed."""
        shown = []
        for reason in reasons:
            clauses = reason.split(": ")
            # A reason often ends with the error that caused it, which may have been printed on its own.
            end = next(at for at in range(len(clauses) + 1) if self._was_printed(": ".join(clauses[at:])))
            if not self._was_printed(new := ": ".join(clauses[:end])):
                shown.append(new)
                self._printed += f"; {reason}"
        return printable("; ".join(shown), lines=True)

    def _was_printed(self, clauses: str) -> bool:
        """Return whether `clauses` were printed as whole clauses, not just as a part of one."""
        return not clauses or bool(re.search(rf"(?:^|[:;] ){re.escape(clauses)}(?:$|[:;.] )", self._printed))


def _escaped(finding: Finding) -> Finding:
    nodes = [printable(node) for node in finding.nodes]
    return Finding(printable(finding.summary), printable(finding.reason), printable(finding.advice), nodes)


def break_first_line(message: str) -> str:
    """Escape an error message, and break an overlong first line, preferably at the end of a clause."""
    message = printable(message, lines=True)
    if len(message.partition("\n")[0]) <= _FIRST_LINE:
        return message
    start = message[: _FIRST_LINE + 1]
    ends = [match.start() for match in _CLAUSE_END.finditer(start)]
    end = ends[-1] if ends else start.rfind(" ") if " " in start else _FIRST_LINE
    return f"{message[:end]}\n{message[end:].lstrip()}"
