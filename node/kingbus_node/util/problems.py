"""A problem is data until it is printed.

A `Problem` says what is wrong, why, and what to do. Its commands are `Suggestion` parts of a `Message`. The code that
finds a problem does not know who will read it, so only the program that shows it calls `Message.render`, with its
reader's `Spelling`. ``str`` gives the neutral form, which goes into logs and into the text fields of JSON.

To add to a problem, put it into another one as its cause, or into a `Message`. An f-string or ``str`` would turn its
commands into text, which is then shown as it is. To use a part of a problem, read that field.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import groupby
from typing import TYPE_CHECKING, Self

from kingbus_node.util.suggestions import Spelling, Suggestion

# mypy is not told that a message is a string, so that it refuses `+` and `str.join`, which would lose the commands.
if TYPE_CHECKING:
    _String = object
else:
    _String = str


class Message(_String):
    """Text with commands as typed parts: ``Message("Run ", suggest("source promote"), " first")``.

    It is also a string with the neutral form, so it can be compared with other texts, logged, and written as JSON.
    """

    parts: tuple[str | Suggestion, ...]

    def __new__(cls, *pieces: object) -> Self:
        """Join the pieces. A message, a problem or a `ProblemError` keeps its commands, and the rest becomes text."""
        parts = _join_texts([part for piece in pieces for part in _parts_of(piece)])
        message: Self = str.__new__(cls, "".join(map(str, parts)))  # type: ignore[type-var]
        message.parts = parts
        return message

    @classmethod
    def __get_pydantic_core_schema__(cls, _source: object, _handler: object) -> object:
        """Let a field of the admin API hold a message. Its JSON schema is that of a string."""
        from pydantic_core import core_schema

        return core_schema.json_or_python_schema(core_schema.str_schema(), core_schema.is_instance_schema(cls))

    @classmethod
    def join(cls, separator: str, items: Iterable[object]) -> Message:
        """Join the items with `separator` between them, like ``str.join``."""
        pieces: list[object] = []
        for item in items:
            pieces += [separator, item]
        return cls(*pieces[1:])

    @property
    def commands(self) -> list[Suggestion]:
        return [part for part in self.parts if isinstance(part, Suggestion)]

    def render(self, spelling: Spelling) -> str:
        """Return the text for one reader, with each command between backticks, ready to be pasted."""
        return "".join(f"`{spelling.command(part)}`" if isinstance(part, Suggestion) else part for part in self.parts)

    def edit_text(self, edit: Callable[[str], str]) -> Message:
        """Return a message in which `edit` has changed each stretch of text, and no command."""
        return Message(*(part if isinstance(part, Suggestion) else edit(part) for part in self.parts))

    def __bool__(self) -> bool:
        return bool(self.parts)


Text = str | Message  # not a `type` statement, which would give it a name in the OpenAPI schema
"""Text for users. A plain string will do where there is no command."""


@dataclass(frozen=True, slots=True)
class Problem:
    """Something that a user needs to know about and can act on.

    :ivar code: the kind of problem, for programs and tests. It is a member of the reporting package's enum
    :ivar summary: what has happened, and to what
    :ivar cause: why it has happened: text, or the problem that has led to this one
    :ivar advice: what to do next
    """

    code: str
    summary: Text
    cause: Text | Problem = ""
    advice: Text = ""

    @property
    def message(self) -> Message:
        """The whole problem: ``summary: cause. Advice``.

        Advice in lower case follows a colon instead. After a list of several lines, advice has a line of its own.
        """
        facts = Message(self.summary)
        if cause := Message(self.cause):
            facts = Message(facts, ": ", cause)
        if not self.advice:
            return facts
        if str(self.advice)[0].islower():
            return Message(facts, ": ", self.advice)
        return Message(facts, "\n" if "\n" in str(facts) else ". ", self.advice)

    def __str__(self) -> str:
        return str(self.message)


type AnyCause = Text | Problem | BaseException
"""The types that an error takes as its cause."""


class ProblemError(Exception):
    """The base class of the errors that users see. Their text never contains a secret.

    The arguments become the fields of `problem`. Without a `code`, the error's class names the kind of problem.
    """

    def __init__(self, summary: Text = "", *, code: str = "", cause: AnyCause = "", advice: Text = "") -> None:
        self.problem: Problem = Problem(code or type(self).__name__, summary, _as_data(cause), advice)
        super().__init__(str(self.problem))


def _as_data(cause: AnyCause) -> Text | Problem:
    """Replace an exception with its problem or its text, so that a problem can be compared and pickled."""
    if isinstance(cause, ProblemError):
        return cause.problem
    if isinstance(cause, BaseException):
        return str(cause)
    return cause


def _join_texts(parts: Iterable[str | Suggestion]) -> tuple[str | Suggestion, ...]:
    """Join the texts that follow one another, and leave out empty ones."""
    joined: list[str | Suggestion] = []
    for are_commands, neighbours in groupby(parts, lambda part: isinstance(part, Suggestion)):
        if are_commands:
            joined += neighbours
        elif text := "".join(map(str, neighbours)):
            joined.append(text)
    return tuple(joined)


def _parts_of(piece: object) -> tuple[str | Suggestion, ...]:
    match piece:
        case Suggestion():
            return (piece,)
        case Message():
            return piece.parts
        case Problem():
            return piece.message.parts
        case ProblemError():
            return piece.problem.message.parts
        case _:
            return (str(piece),)
