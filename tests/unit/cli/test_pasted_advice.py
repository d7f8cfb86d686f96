"""Each kind of advice, as the CLI prints it, gives a real shell exactly the intended words."""

from types import SimpleNamespace

import pytest
from rich.console import Console
from support.pasting import pasted

from kingbus_node.binlog.table_names import TableName, TablePattern
from kingbus_node.cli.binlogs.find import _mysqlbinlog_command
from kingbus_node.cli.output import Report, printable
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import FOR_PLUGIN, Spelling, shell_words, suggest

pytestmark = pytest.mark.parametrize(
    "name",
    [
        "echo ran", "`echo ran`", "$(echo ran)", "a;echo ran", "items$old", "it's", '"', "back\\", "*", "~", "#1",
        "{a,b}", "[::1]:3306", "заказы", "two\nlines", "tab\t'\x1b0", "\u202eright", "latin\udce9",
    ],
    ids=ascii,
)  # fmt: skip


def test_option_selects_the_table(name, tmp_path):
    table = TableName("shop", name)
    _, pattern = pasted(printable(f"--keep-table {shell_words(table)}"), tmp_path)
    assert TablePattern.parse(pattern, ignore_case=False).may_match(table)


def test_command_in_a_message_and_the_users_own_options(name, tmp_path):
    spelling = Spelling(cluster_options=lambda _suggestion: ["--ca-file", name])
    command = printable(Message(suggest("replicas forget", name)).render(spelling))[1:-1]
    assert pasted(command, tmp_path) == ["kingbus", "replicas", "forget", name, "--ca-file", name]


def test_command_in_a_row_on_a_terminal(name, tmp_path):
    console = Console(width=200, color_system=None)
    with console.capture() as screen:
        console.print(Report().pairs({"Run": FOR_PLUGIN.command(suggest("binlogs export --to", name))}).renderable)
    assert pasted(screen.get(), tmp_path) == ["Run", "kubectl", "kingbus", "binlogs", "export", "--to", name]


def test_command_of_another_program(name, tmp_path):
    found = SimpleNamespace(mariadb=False, tls=True, port=3306, user=name, file=name, position=4)
    words = pasted(printable(_mysqlbinlog_command(found, name, None)), tmp_path)
    assert {f"--host={name}", f"--user={name}", name} <= set(words)
