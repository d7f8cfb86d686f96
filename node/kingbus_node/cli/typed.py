"""Keeps the user's command line, so that a suggested command can repeat it or its options."""

import os
import shlex
from collections.abc import Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import Final

import click

from kingbus_node.util.suggestions import Spelling, Suggestion
lazy from kingbus_node.jobs.cluster_files.files import CONFIGURATION

TYPED: Final[ContextVar[Sequence[str]]] = ContextVar("typed")
"""The words after the program's name. ``kubectl kingbus`` sets it, because it passes other words on."""

PLUGIN_OPTIONS_VARIABLE: Final = "KINGBUS_PLUGIN_OPTIONS"
"""Tells a command in a pod that its user has typed ``kubectl kingbus``, and with which options."""

_KUBECTL_OPTIONS: Final = (("-c", "--cluster"), ("-n", "--namespace"), ("--context",), ("--kubeconfig",), ("--as",))
_CLUSTER_OPTIONS: Final = {
    "url": "--admin",
    "token_file": "--token-file",
    "ca_file": "--ca-file",
    "directory": "--to",
    "config": "--config",
    "archive": "--archive",
    "defaults_file": "--defaults-file",
}
"""The options that choose a cluster or log in to it, by the names of their parameters. A suggested command repeats
them, or it might change another cluster."""
_FOR_ANOTHER_NODE: Final = ("init", "members")
"""Messages say on which node to run these commands, and that need not be the node of --admin."""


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


def spelling() -> Spelling:
    """Return how this user types commands: with which program, and with which options for the cluster."""
    context = click.get_current_context(silent=True)
    if (passed_on := os.environ.get(PLUGIN_OPTIONS_VARIABLE)) is not None:
        return _plugin_spelling(shlex.split(passed_on))
    if (words := TYPED.get(None)) is not None:
        return _plugin_spelling(words)
    if context is None or "KUBERNETES_SERVICE_HOST" in os.environ:  # the reader of a pod's log lacks its files
        return Spelling()
    root = context.find_root()
    typed = context.meta.get(__name__, ())

    def cluster_options(suggestion: Suggestion) -> list[str]:
        if suggestion.words[0] in _FOR_ANOTHER_NODE:
            return []
        own = _cluster_options_of(root, typed)
        accepted = _cluster_options_of(root, suggestion.words)
        shared = (own & accepted) - _excluded_options(suggestion.words, typed)
        words = _missing_options(typed, [(option,) for option in shared], suggestion.words)
        # These commands read the archive's settings, and have no --to that could name the user's directory.
        if "--to" in own and "--config" in accepted and suggestion.words[0] in ("archive", "backup", "restore"):
            words += _config_in_directory(typed, (*suggestion.words, *words))
        return words

    return Spelling(cluster_options=cluster_options)


def plugin_options() -> str:
    """Return the value of `PLUGIN_OPTIONS_VARIABLE` for a command that the plugin runs in a pod."""
    return shlex.join(_missing_options(TYPED.get(), _KUBECTL_OPTIONS, ()))


def _plugin_spelling(typed: Sequence[str]) -> Spelling:
    return Spelling(is_plugin=True, cluster_options=lambda one: _missing_options(typed, _KUBECTL_OPTIONS, one.words))


def _cluster_options_of(root: click.Context, words: Sequence[str]) -> set[str]:
    """Return those of the cluster's options that the command in `words` accepts."""
    command = root.command
    for word in words:
        if isinstance(command, click.Group) and word in command.list_commands(root):
            command = command.get_command(root, word) or command
    return {one.opts[0] for one in command.params if (one.name, one.opts[0]) in _CLUSTER_OPTIONS.items()}


def _config_in_directory(typed: Sequence[str], present: Sequence[str]) -> list[str]:
    """Return --config with the file in the directory of the typed --to, unless `present` has either option."""
    given = _missing_options(typed, [("--to", "--config")], present)
    if not given:
        return []
    return ["--config", str(Path(given[-1].removeprefix("--to=")) / CONFIGURATION)]


def _excluded_options(words: Sequence[str], typed: Sequence[str]) -> set[str]:
    """Return those of the cluster's options that the command in `words` has, but refuses in this form."""
    match words:
        case ["source", "rejoin", *options] if "--rebuild" not in options:
            return {"--config", "--archive"} if "--rewind" in options else {"--config", "--archive", "--defaults-file"}
        case ["source", "rejoin", *options] | ["replicas" | "candidates", "add", *options] if "--from" in options:
            return {"--archive"}
        case ["restore", *options] if "--into" not in options:
            return {"--defaults-file"}
        case ["binlogs", "search", *_] if (given := set(map(_option_name, typed))) & {"--config", "--archive"}:
            # It searches either the cluster or the archive. A restore's target is in the archive.
            if "restore" in typed:
                return {"--admin"}
            return {"--config", "--archive"} if "--admin" in given else set()
    return set()


def _missing_options(typed: Sequence[str], options: Sequence[Sequence[str]], present: Sequence[str]) -> list[str]:
    """Return the typed options, with their values, that are not in `present`. Each option is given by its names."""
    given = set(map(_option_name, present))
    names = {name for option in options if given.isdisjoint(option) for name in option}
    words = iter(typed)
    found = []
    for word in words:
        if word in names:
            found += [word, next(words, "")]
        elif _option_name(word) in names:
            found.append(word)
    return found


def _option_name(word: str) -> str:
    return word.partition("=")[0] if word.startswith("--") else word[:2]
