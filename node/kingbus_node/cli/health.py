"""Formats the cluster's health for ``kingbus status``: a short first line, then each problem once."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from kingbus_node.api.cluster import Health
from kingbus_node.api.findings import StatusProblem, causes_of, merge, problems_of, shorten, summarize
from kingbus_node.cli.output import printable, text
from kingbus_node.util import typed_json
from kingbus_node.util.problems import Problem, Text

_FIRST_LINE: Final = 110
"""The longest first line of an error. A prefix such as ``Unknown:`` keeps it within 120 characters."""
_CLAUSE_END: Final = re.compile(r"(?<=[:;.?]) |(?<=\),) ")


class HealthLines:
    """The cluster's health as ``kingbus status`` prints it, from the ``verdict`` of a status.

    :ivar state: healthy, degraded or down
    :ivar text: all problems in one string, for JSON and YAML
    :ivar headline: the state and the first problem, in one short line
    :ivar details: one line for each problem; empty if the headline says it all
    """

    def __init__(self, health: Health | None, *, skipped: Text = "") -> None:
        """`skipped` describes the nodes that the client could not use, which make the cluster at best degraded."""
        self.state = text(health.state) if health else "-"
        self.text = text(health.text) if health else "-"
        problems = problems_of(typed_json.encode(health))
        if skipped:
            problems.insert(0, StatusProblem("", skipped))
            if self.state == "healthy":
                self.state = "degraded"
                self.text = text(skipped)
            else:
                self.text = f"{text(skipped)}; {self.text}"
        problems = merge(problems)
        # Render first: it lengthens the line, and shortening that afterwards would cut off the count of problems.
        summary = summarize([_rendered(problem) for problem in problems]) if problems else shorten(self.text)
        self.headline = f"{self.state.capitalize()}: {summary}"
        self.details = [line for line in map(printable, problems) if line != summary]
        self._stated = _StatedFacts(problems)

    def join_unprinted(self, reasons: Iterable[Text | Problem]) -> str:
        """Join `reasons` for a later row of the status, without the problems and causes that were already printed."""
        shown = []
        for reason in reasons:
            if (new := self._stated.new_part_of(reason)) is not None:
                shown.append(new)
                self._stated.add(reason)
        return "; ".join(map(_as_shown, shown))


class _StatedFacts:
    """The problems and causes that the status has stated so far."""

    def __init__(self, problems: Sequence[StatusProblem]) -> None:
        self._facts = {str(fact) for one in problems for fact in (one.summary, *causes_of(one), *one.quotes)}

    def add(self, reason: Text | Problem) -> None:
        self._facts.add(str(reason))
        if isinstance(reason, Problem):
            self._facts.update(causes_of(reason))

    def new_part_of(self, reason: Text | Problem) -> Text | Problem | None:
        """Return `reason` without the causes that were stated, or None if nothing of it is new."""
        new = self._without_stated_cause(reason)
        return None if self._has(reason) or self._has(new) else new

    def _without_stated_cause(self, reason: Text | Problem) -> Text | Problem:
        """Follow a problem's causes, and leave out the first one that was stated, with all deeper ones."""
        if not isinstance(reason, Problem) or not reason.cause:
            return reason
        return replace(reason, cause="" if self._has(reason.cause) else self._without_stated_cause(reason.cause))

    def _has(self, fact: Text | Problem) -> bool:
        return not fact or str(fact) in self._facts


def _as_shown(fact: Text | Problem) -> str:
    return printable(fact, lines=True)


def _rendered(problem: StatusProblem) -> StatusProblem:
    """Return a problem with each part as this user sees it."""
    nodes = [printable(node) for node in problem.nodes]
    summary = printable(problem.summary)
    return StatusProblem(problem.code, summary, printable(problem.cause), printable(problem.advice), nodes)


def break_first_line(error: Text | Exception) -> str:
    """Render an error, and break an overlong first line, preferably at the end of a clause."""
    message = printable(error, lines=True)
    if len(message.partition("\n")[0]) <= _FIRST_LINE:
        return message
    end = _end_of_line(message[: _FIRST_LINE + 1])
    return f"{message[:end]}\n{message[end:].lstrip()}"


def _end_of_line(start: str) -> int:
    """Return where to break a line that begins with `start`: after its last clause, or else after its last word."""
    if clause_ends := [match.start() for match in _CLAUSE_END.finditer(start)]:
        return clause_ends[-1]
    return start.rfind(" ") if " " in start else _FIRST_LINE
