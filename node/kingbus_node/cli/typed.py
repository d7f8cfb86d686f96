"""Keeps the user's command line, so that a message can repeat it with a further option."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextvars import ContextVar
from typing import Final

import click

TYPED: Final[ContextVar[Sequence[str]]] = ContextVar("typed")
"""The words after the program's name. ``kubectl kingbus`` sets it, because it passes other words on."""

KUBECTL_OPTIONS: Final = ("-c", "--cluster", "-n", "--namespace", "--context", "--kubeconfig", "--as")
CLUSTER_OPTIONS: Final = (*KUBECTL_OPTIONS, "--admin", "--token-file", "--ca-file")
"""Those that choose the cluster. A suggested command repeats them, or it might change another one."""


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


def typed_options(names: Sequence[str]) -> str:
    """Return those of these options that were typed, with their values, as text to append to a shell command."""
    words, found = iter(typed_arguments()), []
    for word in words:
        if word in names:
            found += [word, next(words, "")]
        elif word.partition("=")[0] in names or word[:2] in names:
            found.append(word)
    return "".join(f" {shlex.quote(word)}" for word in found)
