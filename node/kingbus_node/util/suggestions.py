"""Builds the commands that messages suggest, and spells them for the user who reads the message.

The code that writes a message does not know how its reader reaches the cluster: a node's message can end up in a
terminal, in the kubectl plugin or in a BinlogCluster's status. So a message carries each command as a `Suggestion`,
which is only its words. The program that shows the message turns them into a command that can be pasted, with a
`Spelling`. Logs and plain JSON have the neutral form: ``kingbus`` and the shell-quoted words, between backticks.

Advice that is only an option, or a command of another program, takes each of its values through `shell_words`.
"""

import shlex
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import groupby
from typing import Final

PROGRAM: Final = "kingbus"
PLUGIN: Final = "kubectl kingbus"
LOCAL_COMMANDS: Final = ("certs", "completion", "demo", "node", "setup")
"""The commands that have no meaning for a BinlogCluster, and are never spelt for the plugin."""


def shell_words(*values: object) -> str:
    """Quote each value as one word for a shell, and join them with spaces."""
    return " ".join(_quote(str(value)) for value in values)


def _quote(word: str) -> str:
    """Quote a word. A character that cannot be shown, and so cannot be copied, takes the shell's ``$'…'`` form."""
    parts = []
    for is_printable, characters in groupby(word, str.isprintable):
        part = "".join(characters)
        if is_printable:
            parts.append(shlex.quote(part))
        else:
            escapes = "".join(f"\\x{byte:02x}" for byte in part.encode(errors="surrogateescape"))
            parts.append(f"$'{escapes}'")
    return "".join(parts) or "''"


@dataclass(frozen=True)
class Suggestion:
    """A command without the program's name. ``str`` gives its form in a message."""

    words: tuple[str, ...]

    def __str__(self) -> str:
        return f"`{PROGRAM} {shell_words(*self.words)}`"


def suggest(command: str, *arguments: object) -> Suggestion:
    """Build a command that the reader is to run, such as ``suggest("source rejoin", server, "--rewind")``.

    Each argument is one word. For a value that only the reader knows, give a placeholder such as HOST:PORT.
    """
    return Suggestion((*command.split(), *map(str, arguments)))


def mention(command: str) -> Suggestion:
    """Name a command that a message only talks about, and that may therefore lack its arguments."""
    return Suggestion(tuple(command.split()))


@dataclass(frozen=True)
class Spelling:
    """The way in which one user types commands."""

    is_plugin: bool = False
    cluster_options: Callable[[Suggestion], Iterable[str]] = lambda _suggestion: ()
    """Returns the words that a suggestion still lacks to reach this user's cluster."""

    def command(self, suggestion: Suggestion) -> str:
        """Return the whole command line."""
        words = suggestion.words
        if self.is_plugin and words[0] in LOCAL_COMMANDS:
            return f"{PROGRAM} {shell_words(*words)}"
        program = PLUGIN if self.is_plugin else PROGRAM
        return f"{program} {shell_words(*words, *self.cluster_options(suggestion))}"


FOR_PLUGIN: Final = Spelling(is_plugin=True)
