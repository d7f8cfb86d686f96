"""The form in which a `Problem` travels in JSON, so that the receiver can spell its commands for its own user.

It always accompanies the problem's text, which other clients read.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from kingbus_node.util import typed_json
from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import Suggestion


@dataclass(frozen=True, slots=True)
class MessagePart:
    """A piece of a message: either text or a command."""

    text: str = ""
    """The text; empty for a command. It may quote another field of the status, with commands in backticks."""
    command: Sequence[str] | None = None
    """The words of a suggested command after `kingbus`, unquoted; null for text."""


@dataclass(frozen=True, slots=True)
class ProblemParts:
    """A problem, with its commands as lists of words."""

    code: str
    """The kind of problem. The codes of causes and of `reason_parts` may change between releases."""
    summary: Sequence[MessagePart]
    """What is wrong."""
    reason: Sequence[MessagePart] = ()
    """Why, unless `cause` says so."""
    cause: ProblemParts | None = None
    """The problem that has led to this one; null if there is none."""
    advice: Sequence[MessagePart] = ()
    """What to do."""

    @classmethod
    def of(cls, problem: Problem) -> ProblemParts:
        code = str(problem.code)
        summary = _to_parts(problem.summary)
        advice = _to_parts(problem.advice)
        if isinstance(problem.cause, Problem):
            return cls(code, summary, reason=[], cause=cls.of(problem.cause), advice=advice)
        return cls(code, summary, reason=_to_parts(problem.cause), advice=advice)

    @property
    def problem(self) -> Problem:
        cause = _to_text(self.reason) if self.cause is None else self.cause.problem
        return Problem(self.code, _to_text(self.summary), cause, _to_text(self.advice))

    def problem_with_text(self, text: str) -> Problem | None:
        """Return the problem, or None if the parts do not add up to `text`, as with a later release's kind of part."""
        problem = self.problem
        return problem if str(problem) == text else None


def encode_problem(problem: Problem) -> object:
    """Return the JSON value of a problem's parts."""
    return typed_json.encode(ProblemParts.of(problem))


def decode_problem(parts: object, text: str) -> Problem | None:
    """Return the problem for which a node has sent `text`, from the JSON value of its parts.

    Return None if there are no usable parts. The caller then shows the text.
    """
    try:
        received: ProblemParts = typed_json.decode(ProblemParts, parts)
    except TypeError:
        return None
    return received.problem_with_text(text)


def _to_parts(text: Text) -> list[MessagePart]:
    parts = []
    for part in Message(text).parts:
        if isinstance(part, Suggestion):
            parts.append(MessagePart(command=list(part.words)))
        else:
            parts.append(MessagePart(text=part))
    return parts


def _to_text(parts: Sequence[MessagePart]) -> Text:
    message = Message(*(Suggestion(tuple(part.command)) if part.command else part.text for part in parts))
    return message if message.commands else str(message)
