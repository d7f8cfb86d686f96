"""Keeps the user's command line, so that a message can repeat it with a further option."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Final

import click

TYPED: Final[ContextVar[Sequence[str]]] = ContextVar("typed")
"""The words after the program's name. ``kubectl kingbus`` sets it, because it passes other words on."""


def remember_words(context: click.Context, words: Sequence[str]) -> None:
    context.meta[__name__] = tuple(TYPED.get(words))


def typed_arguments() -> list[str]:
    """Return the command line without the names of the program and of the current command."""
    context = click.get_current_context()
    words = [word for word in context.meta[__name__] if word != "--"]
    while context.parent is not None:
        words.remove(context.info_name)
        context = context.parent
    return words
