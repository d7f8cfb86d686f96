"""Generate docs/reference/cli.md from the commands, and check that the page is current."""

import inspect
import re
import shlex
from collections.abc import Iterator

import click
from support import golden
from support.paths import ROOT

from kingbus_node.cli import main
from kingbus_node.cli.aliases import resolve_alias

DOCS = ROOT / "docs/reference"

INTRODUCTION = """\
# Command line reference

<!-- Made from the code by `make docs`: change the help texts in node/kingbus_node/cli instead. -->

`kingbus` runs a node and administers a cluster. Most commands use the [admin API](http.md) of any one node, which
forwards them to the leader if necessary. `node`, `config check`, `setup`, `certs`, `demo`, `restore`, `archive verify`,
`completion`, `gtid subtract` and `gtid contains` need no running node.

- **Node.** `--admin URL` or `KINGBUS_ADMIN`; the default is `http://127.0.0.1:8080`. `--ca-file` verifies an `https`
  address. Of several nodes, separated by commas, the first that is reachable and has quorum contact is used. `init` and
  `verify` act only on the first.
- **Token.** If the node requires one, set `KINGBUS_ADMIN_TOKEN` or give `--token-file FILE`. It is never an argument.
- **Output.** Tables on a terminal, and plain aligned text in a pipe, which is neither truncated nor wrapped. `-o json`
  and `-o yaml` print the node's response. Colors and progress bars appear only on a terminal. Errors go to standard
  error.
- **Tab completion.** See [`kingbus completion`](#kingbus-completion).
- **Exit codes.** 0 for success, 1 for failure, 2 for a usage error. Some commands have [further codes](exit-codes.md).

`kingbus COMMAND --help` prints the same text as this page.
"""

COMMON = {"url", "token_file", "ca_file"}
"""The options of every command that uses a node. The introduction describes them."""


def commands(command: click.Command, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """Yield a command and its subcommands, except the hidden former names."""
    if command.hidden:
        return
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands(command.get_command(context, name), (*path, name))


def cell(text: str) -> str:
    """Escape vertical bars, which would end a Markdown table cell."""
    return text.replace("|", "\\|")


def paragraph(text: str) -> str:
    """Format a help paragraph. One that click is told not to wrap holds commands, and becomes a code block."""
    first, *lines = text.splitlines()
    return "\n".join(f"    {line}" for line in lines) if first == "\b" else golden.filled(text)


def section(path: tuple[str, ...], command: click.Command) -> str:
    context = click.Context(command, info_name=" ".join(path))
    help_text = "\n\n".join(map(paragraph, inspect.cleandoc(command.help or "").split("\n\n")))
    heading = "##" if len(path) == 2 else "###"
    if (original := ("kingbus", *resolve_alias(path[1:]))) != path:
        return f"{heading} `{' '.join(path)}`\n\nAn alias of [`{' '.join(original)}`](#{'-'.join(original)})."
    parts = [f"{heading} `{' '.join(path)}`", help_text]
    if not isinstance(command, click.Group):
        shown = [one for one in command.params if isinstance(one, click.Option) and one.name not in COMMON]
        usage = " ".join([*path, *(piece for piece in command.collect_usage_pieces(context) if piece != "[OPTIONS]")])
        example = (command.epilog or "").splitlines()[-1].strip()
        parts.insert(1, f"    {usage}{' [OPTIONS]' if shown else ''}")
        parts.append(f"For example:\n\n    {example}")
        rows = [record for option in shown if (record := option.get_help_record(context)) is not None]
        if rows:
            table = ["| option | meaning |", "|---|---|"]
            table += [
                f"| `{name.replace('|', chr(92) + '|')}` | {text.replace('|', chr(92) + '|')} |" for name, text in rows
            ]
            parts.append("\n".join(table))
    return "\n\n".join(parts)


def test_cli_page_is_current() -> None:
    sections = [section(path, command) for path, command in commands(main, ("kingbus",)) if len(path) > 1]
    golden.check(DOCS / "cli.md", "\n\n".join([INTRODUCTION.rstrip(), *sections]) + "\n")


def test_every_command_and_every_option_has_a_help_text() -> None:
    for path, command in commands(main, ("kingbus",)):
        assert command.help, path
        for one in command.params:
            if isinstance(one, click.Option) and not one.hidden:
                assert one.help, (path, one.name)


def test_every_command_has_an_example_that_parses() -> None:
    for path, command in commands(main, ("kingbus",)):
        if not isinstance(command, click.Group):
            assert command.epilog, f"kingbus_node/cli/examples.py has none for {' '.join(path)}"
            words = shlex.split(command.epilog.splitlines()[-1])
            assert words[: len(path)] == list(path)
            command.make_context(" ".join(path), words[len(path) :])


def test_help_lists_every_command_once_under_a_heading() -> None:
    context = click.Context(main)
    sections = main.get_help(context).partition("\nSet up a cluster:")[2]
    assert sorted(re.findall(r"^  (\w+)  +\w", sections, re.MULTILINE)) == main.list_commands(context)


def test_every_promised_command_exists() -> None:
    promised = """
        node; demo; completion; status; members list; members add; members remove; leader show; leader transfer;
        source show; source set; source stop; source start; source switch; replicas list; replicas kill; gtid executed;
        gtid purged; gtid subtract; gtid contains; binlogs list; binlogs find; binlogs events; binlogs purge;
        binlogs export; verify
    """
    there = {" ".join(path[1:]) for path, _ in commands(main, ("kingbus",))}
    assert {" ".join(name.split()) for name in promised.split(";")} <= there
