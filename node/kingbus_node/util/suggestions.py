"""Builds the commands that messages suggest, and spells them for the user who reads the message.

The code that writes a message does not know how its reader reaches the cluster: a node's message can end up in a
terminal, in the kubectl plugin or in a BinlogCluster's status. So a message carries each command in one neutral form,
which nodes of every release use: ``kingbus`` and its shell-quoted words, between backticks. The program that shows
the message turns that form into a command that can be pasted, with a `Spelling`.

Advice that is only an option, or a command of another program, takes each of its values through `shell_words`.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final

PROGRAM: Final = "kingbus"
PLUGIN: Final = "kubectl kingbus"
LOCAL_COMMANDS: Final = ("certs", "completion", "demo", "node", "setup")
"""The commands that have no meaning for a BinlogCluster, and are never spelt for the plugin."""

_IN_MESSAGE: Final = re.compile(r"""`(kubectl )?kingbus ((?:[^`'"\n]|'[^']*'|"[^"]*")+)`""")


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
    """Build a suggestion such as ``suggest("source rejoin", server, "--rewind")``. Each argument is one word."""
    return Suggestion((*command.split(), *map(str, arguments)))


@dataclass(frozen=True)
class Spelling:
    """The way in which one user types commands."""

    is_plugin: bool = False
    cluster_options: Callable[[Suggestion], Iterable[str]] = lambda _suggestion: ()
    """Returns the words that a suggestion still lacks to reach this user's cluster."""

    def command(self, suggestion: Suggestion) -> str:
        """Return the whole command line."""
        return self._complete(suggestion.words, shell_words(*suggestion.words))

    def message(self, text: str) -> str:
        """Spell every command in a message. A second call changes nothing more."""
        return _IN_MESSAGE.sub(self._replace, text) if PROGRAM in text else text

    def _replace(self, match: re.Match[str]) -> str:
        names_plugin, written = match.groups()
        try:
            words = shlex.split(written)
        except ValueError:
            return match[0]
        if not words or (names_plugin and not self.is_plugin):
            return match[0]
        return f"`{self._complete(words, written)}`"

    def _complete(self, words: Sequence[str], written: str) -> str:
        if self.is_plugin and words[0] in LOCAL_COMMANDS:
            return f"{PROGRAM} {written}"
        options = map(shell_words, self.cluster_options(Suggestion(tuple(words))))
        return " ".join([PLUGIN if self.is_plugin else PROGRAM, written, *options])


FOR_PLUGIN: Final = Spelling(is_plugin=True)
