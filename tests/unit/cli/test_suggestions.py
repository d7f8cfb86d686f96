"""A suggested command can be pasted: it exists, is quoted, and reaches the cluster that the user has chosen."""

from __future__ import annotations

import ast
import re
import shlex
from contextvars import copy_context
from pathlib import Path

import click
import pytest

import kingbus_node
from kingbus_node.cli import main
from kingbus_node.cli.output import escaped, printable
from kingbus_node.cli.typed import PLUGIN_OPTIONS_VARIABLE, TYPED, plugin_options, remember_words
from kingbus_node.util.suggestions import suggest


def shown(typed, message):
    """Return a message as the user of the command line `typed` sees it."""
    program, _, words = typed.partition("kingbus ")

    def show():
        if program:
            TYPED.set(shlex.split(words))
        with click.Context(main) as context:
            remember_words(context, shlex.split(words))
            once = printable(message)
            assert printable(once) == once
            return once

    return copy_context().run(show)


@pytest.mark.parametrize(
    ("typed", "suggested", "expected"),
    [
        ("kingbus status -o json", "source promote", "kingbus source promote"),
        ("kingbus --admin b status --ca-file=c", "source promote", "kingbus source promote --admin b --ca-file=c"),
        ("kingbus status --admin b", "status --admin=c", "kingbus status --admin=c"),
        ("kingbus status --admin b", "init --force-new-cluster", "kingbus init --force-new-cluster"),
        ("kingbus restore --config 'a b' --archive x", "backup list", "kingbus backup list --config 'a b' --archive x"),
        ("kingbus restore --config a", "status", "kingbus status"),
        ("kingbus users add u --to east", "config apply", "kingbus config apply --to east"),
        ("kingbus users add u --to east", "binlogs purge", "kingbus binlogs purge"),
        ("kingbus binlogs purge --to bin.000002", "config apply", "kingbus config apply"),
        (
            "kubectl kingbus -nshop status --pod a -c orders",
            "backup list",
            "kubectl kingbus backup list -nshop -c orders",
        ),
        ("kubectl kingbus status -n shop", "status --namespace=x", "kubectl kingbus status --namespace=x"),
        ("kubectl kingbus status -n shop", "certs", "kingbus certs"),
    ],
)
def test_suggestion_keeps_the_program_and_the_options_of_the_cluster(typed, suggested, expected):
    assert shown(typed, f"Run {suggest(suggested)}.") == f"Run `{expected}`."


@pytest.mark.parametrize("word", ["[::1]:3306", "d.`a b`", "it's", '"', "$(id)", "`kingbus status`"])
def test_argument_stays_one_word(word):
    command = shown("kubectl kingbus status -nshop", str(suggest("binlogs undo --table", word)))
    assert shlex.split(command[1:-1]) == ["kubectl", "kingbus", "binlogs", "undo", "--table", word, "-nshop"]


def test_command_in_a_pod_suggests_the_plugin_and_none_of_the_pods_files(monkeypatch):
    typed, message = "kingbus backup list --config=/etc/kingbus/config/kingbus.yaml", "`kingbus backup create`"
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    assert shown(typed, message) == message
    plugin = copy_context()
    plugin.run(TYPED.set, ["backup", "list", "--context", "a b"])
    monkeypatch.setenv(PLUGIN_OPTIONS_VARIABLE, plugin.run(plugin_options))
    assert shown(typed, message) == "`kubectl kingbus backup create --context 'a b'`"
    assert escaped(message) == message


def suggested_in(source):
    """Yield the constant words of each command that a module's strings name, or that it builds with `suggest`."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func=ast.Name(id="suggest"), args=[ast.Constant(), *_]):
                yield " ".join(one.value if isinstance(one, ast.Constant) else "VALUE" for one in node.args)
            case ast.Constant(value=str(text)):
                yield from re.findall(r"(?<!`)`kingbus ([a-z][^`]*)`", text)
                assert not re.search(r"`kingbus [a-z][^`]*\Z", text), f"use suggest(), which quotes values: {text}"


def test_every_suggested_command_and_option_exists():
    sources = (path.read_text() for path in Path(kingbus_node.__file__).parent.rglob("*.py"))
    lines = {
        line for source in sources if re.search(r"[^`]`kingbus |suggest\(", source) for line in suggested_in(source)
    }
    assert len(lines) > 50
    for line in sorted(lines):
        command, words = main, line.split()
        while isinstance(command, click.Group) and words and words[0].islower() and words[0][0] != "-":
            command = command.get_command(click.Context(main), words.pop(0))
        assert command is not None, line
        options = {"--help", *(name for one in command.params for name in (*one.opts, *one.secondary_opts))}
        assert {word.partition("=")[0] for word in words if word.startswith("--")} <= options, line
