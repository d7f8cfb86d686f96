"""The problems behind a health state: their type, their form in JSON, and how they are merged and summarized."""

import textwrap
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.api.problem_parts import ProblemParts
from kingbus_node.util import older_texts, typed_json
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message, Problem, Text

SUMMARY_LENGTH: Final = 95
"""With its label and the health state, the first line of `kingbus status` then has at most 120 characters."""


@dataclass(frozen=True, slots=True)
class StatusProblem(Problem):
    """A problem that affects the cluster's health. Its code is a `ProblemCode`.

    :ivar nodes: the nodes that it is about; none if it concerns the source or the whole cluster
    :ivar quotes: the texts that it includes besides its summary and its whole cause
    """

    nodes: Sequence[str] = ()
    quotes: Sequence[str] = ()

    @property
    def message(self) -> Message:
        """The whole problem in one line: ``nodes: summary: cause. Advice``."""
        facts = Message.join(": ", filter(None, (", ".join(self.nodes), self.summary, self.cause)))
        return Message(facts, ". ", self.advice) if self.advice else facts


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem that affects the cluster's health."""

    summary: Text
    """What is wrong, in a few words."""
    reason: Text = ""
    """The cause or the details; empty if there are none, or if another finding has them."""
    advice: Text = ""
    """What to do; empty if there is no advice, or if an earlier finding has it."""
    nodes: Sequence[str] = ()
    """The affected nodes; empty if the problem concerns the source or the whole cluster."""
    code: str = ""
    """The kind of problem: one of the problem codes."""
    parts: ProblemParts | None = None
    """The summary, reason and advice in parts; null if they are plain text."""
    quotes: Sequence[str] = ()
    """Further texts that it stands for, such as one of `protected.reasons`, which a client need not show again."""

    @classmethod
    def of(cls, problem: StatusProblem) -> Finding:
        """Return the form in which a problem is sent. It has `parts` only if they say more than its texts."""
        has_parts = bool(problem.message.commands) or isinstance(problem.cause, Problem)
        return cls(
            summary=str(problem.summary),
            reason=str(problem.cause),
            advice=str(problem.advice),
            nodes=list(problem.nodes),
            code=str(problem.code),
            parts=ProblemParts.of(problem) if has_parts else None,
            quotes=list(problem.quotes),
        )

    @property
    def problem(self) -> StatusProblem:
        """The problem that was sent: from its parts, or else from its texts."""
        sent = Problem(self.code, self.summary, self.reason, self.advice)
        if self.parts is not None:
            sent = self.parts.problem_with_text(str(sent)) or sent
        return StatusProblem(self.code, sent.summary, sent.cause, sent.advice, self.nodes, self.quotes)

    def __str__(self) -> str:
        return str(self.problem)


def problems_of(health: object) -> list[StatusProblem]:
    """Return the problems of a `Health` in JSON form."""
    if not isinstance(health, dict) or health.get("state") == "healthy":
        return []
    problems = [typed_json.decode(Finding, item).problem for item in health.get("findings") or ()]
    return problems or [StatusProblem("", str(health.get("text")))]


def causes_of(problem: Problem) -> Iterator[str]:
    """Yield a problem's cause, and each deeper one."""
    if problem.cause:
        yield str(problem.cause)
    if isinstance(problem.cause, Problem):
        yield from causes_of(problem.cause)


def merge(problems: Iterable[StatusProblem]) -> list[StatusProblem]:
    """Combine the problems that several nodes share, and state each cause and each piece of advice once."""
    given = list(problems)
    merged: dict[tuple[str, str], StatusProblem] = {}  # by summary and cause
    first_summary: dict[str, str] = {}  # by cause
    for problem in given:
        summary = str(problem.summary)
        cause = _own_cause(problem, given)
        if first_summary.setdefault(str(cause), summary) != summary:
            cause = ""  # an earlier problem states it
        key = (summary, str(cause))
        if key not in merged:
            is_repeated = any(str(problem.advice) == str(other.advice) for other in merged.values())
            merged[key] = replace(problem, cause=cause, advice="" if is_repeated else problem.advice)
        merged[key] = _standing_for(merged[key], problem)
    return list(merged.values())


def _standing_for(merged: StatusProblem, problem: StatusProblem) -> StatusProblem:
    """Add to a merged problem the nodes and the texts of `problem`, which it replaces."""
    nodes = sorted({*merged.nodes, *problem.nodes})
    quotes = {*merged.quotes, *problem.quotes, *causes_of(problem)} - {str(merged.cause)}
    return replace(merged, nodes=nodes, quotes=sorted(quotes))


def _own_cause(problem: StatusProblem, problems: Sequence[StatusProblem]) -> Text | Problem:
    """Return a problem's cause without the deeper causes that other problems state.

    For example, a node serves no replicas because it has no binlogs, and has none because the source refuses the
    login. The refusal is also the cause of the problem with the source, and is stated only there.
    """
    cause = problem.cause
    for other in problems:
        if other.cause and str(other.summary) != str(problem.summary):
            cause = _without_deeper_cause(cause, str(other.cause))
    return cause


def _without_deeper_cause(cause: Text | Problem, stated: str) -> Text | Problem:
    if isinstance(cause, Problem):
        deeper = "" if str(cause.cause) == stated else _without_deeper_cause(cause.cause, stated)
        return replace(cause, cause=deeper)
    shorter = older_texts.without_cause(str(cause), stated)
    return cause if shorter == str(cause) else read_message(shorter)


def summarize(problems: Sequence[StatusProblem]) -> Text:
    """Return one line of at most `SUMMARY_LENGTH` characters about the first problem, which must exist. It counts all
    the others, because each of them is listed.
    """
    first = problems[0]
    if len(problems) == 1 and shorten(str(first)) == str(first):
        return first.message
    summary = str(first.summary)
    nodes = sorted({node for problem in problems if str(problem.summary) == summary for node in problem.nodes})
    more = _count_others(len(problems) - 1)
    limit = SUMMARY_LENGTH - len(more)
    line = ": ".join(filter(None, (", ".join(nodes), summary)))
    if len(line) > limit and nodes:
        line = f"{len(nodes)} {'node' if len(nodes) == 1 else 'nodes'}: {summary}"
    return shorten(line, limit) + more


def _count_others(count: int) -> str:
    if not count:
        return ""
    return f" (and {count} more {'problem' if count == 1 else 'problems'})"


def shorten(text: str, limit: int = SUMMARY_LENGTH) -> str:
    """Return `text` as one line of at most `limit` characters. Cut between words, never inside a link."""
    return textwrap.shorten(text, limit, placeholder="…", break_on_hyphens=False)
