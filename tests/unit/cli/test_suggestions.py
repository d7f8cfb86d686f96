"""A suggested command can be pasted: the CLI parses it, it is quoted, and it reaches the user's cluster."""

import argparse
import ast
import re
import shlex
import socket
import subprocess
from contextvars import copy_context
from itertools import product

import click
import pytest
from support.paths import ROOT

from kingbus_node.api.connection import AdminConnection
from kingbus_node.cli import main
from kingbus_node.cli.job import JobOptions
from kingbus_node.cli.kubectl.dispatch import parser as plugin_parser
from kingbus_node.cli.output import escaped, printable
from kingbus_node.cli.typed import PLUGIN_OPTIONS_VARIABLE, TYPED, plugin_options, remember_words, spelling
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import LOCAL_COMMANDS, Suggestion, suggest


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
        ("kingbus replicas add a --defaults-file f --config c", "source rejoin a", "kingbus source rejoin a"),
        (
            "kingbus replicas add a --defaults-file f --config c",
            "source rejoin a --rewind",
            "kingbus source rejoin a --rewind --defaults-file f",
        ),
        (
            "kingbus replicas add a --archive x --admin b",
            "source rejoin a --rebuild --from s",
            "kingbus source rejoin a --rebuild --from s --admin b",
        ),
        ("kingbus restore --config c --admin b", "binlogs search", "kingbus binlogs search --config c"),
        ("kingbus binlogs undo g --config c --admin b", "binlogs search", "kingbus binlogs search --admin b"),
        ("kingbus users add u --to east", "config apply", "kingbus config apply --to east"),
        ("kingbus replicas add a --to east", "backup list", "kingbus backup list --config east/kingbus.yaml"),
        ("kingbus replicas add a --to=east", "archive verify", "kingbus archive verify --config east/kingbus.yaml"),
        ("kingbus replicas add a --to east --config c", "backup list", "kingbus backup list --config c"),
        ("kingbus replicas add a", "backup list", "kingbus backup list"),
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
    assert shown(typed, Message("Run ", suggest(suggested), ".")) == f"Run `{expected}`."


@pytest.mark.parametrize("word", ["[::1]:3306", "d.`a b`", "it's", '"', "$(id)", "`kingbus status`"])
def test_argument_stays_one_word(word):
    command = shown("kubectl kingbus status -nshop", Message(suggest("binlogs undo --table", word)))
    assert shlex.split(command[1:-1]) == ["kubectl", "kingbus", "binlogs", "undo", "--table", word, "-nshop"]


def test_command_in_a_pod_suggests_the_plugin_and_none_of_the_pods_files(monkeypatch):
    typed = "kingbus backup list --config=/etc/kingbus/config/kingbus.yaml"
    message = Message(suggest("backup create"))
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    assert shown(typed, message) == message
    plugin = copy_context()
    plugin.run(TYPED.set, ["backup", "list", "--context", "a b"])
    monkeypatch.setenv(PLUGIN_OPTIONS_VARIABLE, plugin.run(plugin_options))
    assert shown(typed, message) == "`kubectl kingbus backup create --context 'a b'`"
    assert escaped(message) == message


def sources(needle):
    """Yield the path and the text of each module of the node and the operator in which a pattern occurs."""
    for path in sorted([*ROOT.glob("node/kingbus_node/**/*.py"), *ROOT.glob("operator/kingbus_operator/**/*.py")]):
        if re.search(needle, source := path.read_text()):
            yield path.relative_to(ROOT).as_posix().partition("/")[2], source


# Every suggested command passes the CLI's checks, and every mentioned one exists

VALUE = "VALUE"
"""Stands in for an argument that is not known until the program runs."""
STAND_INS = {"str(original.name)": "promote"}
"""A real word for each expression that names a command or an option, and that `spellings` cannot follow."""
PLACEHOLDER = re.compile(r"[A-Z][A-Z:-]*")
"""A word that the reader replaces, such as HOST:PORT."""
SAMPLES = ("0-1-1", "db1:3306", "1", "bin.000001:4", "clone")
"""The values that are tried for VALUE. Each argument accepts one of them."""
CLUSTER_OPTIONS = (
    "--admin 127.0.0.1:1 --token-file token --ca-file ca.pem --to east --config node.yaml --archive a "
    "--defaults-file my.cnf"
)
USERS_COMMANDS = ("status", f"replicas add db9 {CLUSTER_OPTIONS}")
"""Commands that print a suggestion. The second has every option that a suggestion may repeat."""
FOR_THE_PLUGIN = ("kingbus_operator/", "kingbus_node/cli/kubectl/")
"""The plugin's parser sees the commands of these packages first, and those of each module that uses FOR_PLUGIN."""


def spellings(node, variables):
    """Return each list of words that an argument of `suggest` can stand for."""
    match node:
        case ast.Constant(value=value):
            return [[str(value)]]
        case ast.JoinedStr(values=[ast.Constant(value=str(start)), *_]) if start.startswith("--"):
            return [[start + VALUE]]
        case ast.IfExp(body=first, orelse=second):
            return spellings(first, variables) + spellings(second, variables)
        case ast.Name(id=name) if name in variables:
            return spellings(variables[name], {})
        case ast.Starred(value=value):
            return unpacked_spellings(value, variables)
    return [[STAND_INS.get(ast.unparse(node), VALUE)]]


def unpacked_spellings(node, variables):
    """Return each list of words that ``*node`` can stand for. None stands for any number of unknown words."""
    match node:
        case ast.List(elts=items) | ast.Tuple(elts=items):
            return combined(items, variables)
        case ast.IfExp(body=first, orelse=second) | ast.BoolOp(values=[first, second]):
            return unpacked_spellings(first, variables) + unpacked_spellings(second, variables)
        case ast.Name(id=name) if name in variables:
            return unpacked_spellings(variables[name], {})
    return [[None]]


def combined(nodes, variables):
    choices = product(*(spellings(node, variables) for node in nodes))
    return [[word for words in choice for word in words] for choice in choices]


def variables_in(scope):
    """Return the value of each variable that a function assigns only once."""
    nodes = list(ast.walk(scope))
    stored = [node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]
    stored += [node.arg for node in nodes if isinstance(node, ast.arg)]
    values = {ast.unparse(node.targets[0]): node.value for node in nodes if isinstance(node, ast.Assign)}
    return {name: value for name, value in values.items() if stored.count(name) == 1}


def suggested_in(source, function="suggest"):
    """Yield the line and the words of each command that a module can build with `suggest` or `mention`."""
    nodes = list(ast.walk(ast.parse(source)))
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    for node in nodes:
        match node:
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name == function:
                around = [one for one in functions if one.lineno <= node.lineno <= one.end_lineno]
                for command, *arguments in combined(node.args, variables_in(around[0]) if around else {}):
                    yield node.lineno, [*str(command).split(), *arguments]


class WorkBeginsError(Exception):
    """A command has accepted its command line."""


@pytest.fixture
def _no_work(monkeypatch, tmp_path):
    """End each command where it would begin a job or ask a node, in a directory with the files that it may name."""

    def begin(*_arguments, **_options):
        raise WorkBeginsError

    for owner, name in (
        (JobOptions, "running"),
        (AdminConnection, "_open"),
        (socket.socket, "connect"),
        (subprocess.Popen, "__init__"),
    ):
        monkeypatch.setattr(owner, name, begin)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "cluster").mkdir()


def without_plugin_options(words):
    plugin = plugin_parser()
    plugin.exit_on_error = False
    try:
        return plugin.parse_known_args(words)[1]
    except argparse.ArgumentError as error:
        raise click.UsageError(str(error)) from error


def parse(words):
    """Parse the words, but ask for no missing argument and run no callback. Raises click.UsageError."""
    command = main
    context = None
    while True:
        context = click.Context(command, context, **command.context_settings)
        values, words, _ = command.make_parser(context).parse_args(list(words))
        check_values(command, values, context)
        if not words:
            return
        if not isinstance(command, click.Group):
            raise click.UsageError(f"Got the surplus arguments {words}")
        _, command, words = command.resolve_command(context, words)


def check_values(command, values, context):
    """Refuse an option that has taken the next option for its value, and a word that is none of the choices."""
    for parameter in command.params:
        given = values.get(parameter.name)
        for value in given if isinstance(given, list | tuple) else [given]:
            if not isinstance(value, str):
                continue
            if value.startswith("--"):
                raise click.UsageError(f"{parameter.opts[0]} requires an argument")
            if isinstance(parameter.type, click.Choice) and not value.isupper():
                parameter.type.convert(value, parameter, context)


def start(words):
    """Run a command until its work begins, because many check their arguments themselves. Raises click.UsageError."""
    parse(words)
    if words[0] in LOCAL_COMMANDS:  # they work without a job or a node, so they are not run
        main.get_command(click.Context(main), words[0]).make_context(words[0], words[1:])
        return
    # Any other error comes after the checks: for example, a file that the command names does not exist.
    try:
        copy_context().run(main.main, words, standalone_mode=False)
    except click.UsageError:
        raise
    except WorkBeginsError, click.ClickException:
        return


def as_printed_by(typed, words):
    """Return the words with the options that a suggestion repeats from the command line `typed`."""
    with click.Context(main) as context:
        remember_words(context, shlex.split(typed))
        return shlex.split(spelling().command(Suggestion(tuple(words))))[1:]


def first_refusal(attempt, choices):
    """Return None if one of the choices of words is accepted, or else why the first was refused."""
    refusal = None
    for words in choices:
        try:
            attempt(words)
        except click.UsageError as error:
            refusal = refusal or error.format_message()
        else:
            return None
    return refusal


def refusal_of(words, *, is_plugin):
    """Return why a suggested command is refused, or None. An unknown list of words may have no word or one."""

    def attempt(chosen):
        if is_plugin:
            chosen = without_plugin_options(chosen)
            if chosen[:1] == ["logs"]:
                return  # kubectl parses the rest
        for typed in USERS_COMMANDS:
            start(as_printed_by(typed, chosen))

    def values(word):
        if word is None:
            return [[], *values(VALUE)]
        if PLACEHOLDER.fullmatch(word):
            word = VALUE
        return [[word.replace(VALUE, sample)] for sample in SAMPLES] if VALUE in word else [[word]]

    choices = ([word for part in choice for word in part] for choice in product(*map(values, words)))
    return first_refusal(attempt, choices)


def calls_of(function):
    """Yield the place and the words of each command that is built with a function, and whether the plugin gets it."""
    for path, source in sources(rf"\b{function}\("):
        is_plugin = path.startswith(FOR_THE_PLUGIN) or "FOR_PLUGIN" in source
        for line, words in suggested_in(source, function):
            yield f"{path}:{line}", words, is_plugin


@pytest.mark.usefixtures("_no_work")
def test_every_suggested_command_is_accepted_by_the_cli():
    calls = [*calls_of("suggest")]
    refused = [
        f"{place}: {words}: {refusal}"
        for place, words, is_plugin in calls
        if (refusal := refusal_of(words, is_plugin=is_plugin))
    ]
    assert len(calls) > 100
    assert not refused, "complete these commands, or use mention() if nobody is to run them:\n" + "\n".join(refused)


def test_every_mentioned_command_exists():
    calls = [*calls_of("mention")]
    # A mention may end with an option that lacks its value.
    unknown = [
        f"{place}: {words}: {refusal}"
        for place, words, _ in calls
        if (refusal := first_refusal(parse, [words, [*words, VALUE]]))
    ]
    assert len(calls) > 10
    assert not unknown, "\n".join(unknown)


def test_every_suggested_copy_names_a_donor():
    """Without --from, these commands load a backup, and a cluster may have none."""
    copies = [
        (place, words)
        for place, words, _ in calls_of("suggest")
        if words[:2] == ["replicas", "add"] or "--rebuild" in words
    ]
    assert copies
    assert not [place for place, words in copies if "--from" not in words]


@pytest.mark.usefixtures("_no_work")
@pytest.mark.parametrize(
    ("code", "is_plugin", "is_accepted"),
    [
        ('suggest("source rejoin", server, "--rebuild", "--from", donor)', False, True),
        ('suggest("source switch", server, "--accept-purged")', False, True),
        ('suggest("source switch --accept-purged")', False, False),
        ('suggest("source rejoin")', False, False),
        ('suggest("source")', False, False),
        ('suggest("restore --into")', False, False),
        ('suggest("source set")', False, False),
        ('suggest("source rejoin", server, "--from", donor)', False, False),
        ('suggest("backup create --command", tool)', False, False),
        ('suggest("backup list", "--help")', False, True),
        ('suggest("binlogs purge", "--to", *names)', False, True),
        ('suggest("status", f"--admin={url}", *options)', False, True),
        ('suggest("source rejoice", server)', False, False),
        ('suggest("sauce rejoin")', False, False),
        ("suggest(command, server)", False, False),
        ('suggest("source rejoin", server, "--rewound")', False, False),
        ('suggest("source rejoin", server, "--rewind" if small else "--rebuilt")', False, False),
        ('suggest("source rejoin", server, *(["--rewound"] if small else []))', False, False),
        ('def f():\n option = "--rewound"\n return suggest("source rejoin", option)', False, False),
        ('suggest("binlogs purge", "--to")', False, False),
        ('suggest("binlogs purge", "--to", "--keep-archived")', False, False),
        ('suggest("source rejoin", server, other)', False, False),
        ('suggest("status", "-o", "xml")', False, False),
        ('suggest("status", "-n", namespace)', False, False),
        ('suggest("logs")', False, False),
        ('suggest("status", "-n", namespace)', True, True),
        ('suggest("logs", "--previous")', True, True),
        ('suggest("status", "--pod")', True, False),
        ('suggest("status", "--pods", pod)', True, False),
    ],
)
def test_command_that_would_not_run_is_found(code, is_plugin, is_accepted):
    refusals = [refusal_of(words, is_plugin=is_plugin) for _, words in suggested_in(code)]
    assert refusals
    assert (not any(refusals)) == is_accepted, refusals


# No command is written as text

NOT_MESSAGES = (
    "kingbus_node/admin/metrics.py",  # descriptions of metrics, and help texts
    "kingbus_node/cli/examples.py",
    "kingbus_node/jobs/cluster_files/setup/scripts.py",  # the text of generated scripts, CRDs and containers
    "kingbus_node/jobs/recovery/restore/script_checks.py",
    "kingbus_operator/api/",
    "kingbus_operator/build/",
)
HELP_NAMES = re.compile(r"(?i)(^|_)(help|epilog|usage|description)$")
"""The names of the keyword arguments and the constants that hold help texts and descriptions."""
COMMAND_AS_TEXT = re.compile(
    rf"""`(kubectl[ ])?kingbus[ ][\w{{-]                  # between backticks, also if a value follows
       | (?<![\w/:.-]) (?<!--[ ]) kingbus[ ]({"|".join(main.list_commands(click.Context(main)))})\b
    """,  # bare, unless it is an argument of `kubectl exec`
    re.VERBOSE,
)


def commands_as_text(source):
    """Yield the line of each string that has a command, other than a docstring, a help text or a file's comment."""
    pending = [ast.parse(source)]
    while pending:
        match node := pending.pop():
            case ast.Expr(value=ast.Constant()):
                continue
            case ast.keyword(arg=str(name)) | ast.AnnAssign(ast.Name(name)) | ast.Assign([ast.Name(name)]):
                if HELP_NAMES.search(name):
                    continue
            case ast.Call(ast.Name(name)) if name.endswith("_option"):
                continue  # it builds an option from a help text
            case ast.JoinedStr() | ast.Constant(value=str()):
                text = text_of(node)
                if COMMAND_AS_TEXT.search(text) and not text.startswith(("#", "-- ")):
                    yield node.lineno
                    continue
        pending += ast.iter_child_nodes(node)


def text_of(node):
    """Return the text of a string, with {} for each value of an f-string."""
    if isinstance(node, ast.JoinedStr):
        return "".join(map(text_of, node.values))
    return node.value if isinstance(node, ast.Constant) else "{}"


def test_no_message_has_a_command_as_text():
    found = [
        f"{path}:{line}"
        for path, source in sources(r"(?<!``)kingbus[ ]")
        if not path.startswith(NOT_MESSAGES)
        for line in sorted(commands_as_text(source))
    ]
    assert not found, "build these commands with suggest(), and put them into a Message:\n" + "\n".join(found)


NEED_PLAIN_TEXT = (
    "kingbus_node/ingest/manager.py",  # for the node's log
    "kingbus_node/serve/",  # for the error packets of the MySQL protocol
)


def test_no_command_is_put_into_an_f_string():
    found = [
        f"{path}:{node.lineno}"
        for path, source in sources(r"\{(suggest|mention)\(")
        if not path.startswith(NEED_PLAIN_TEXT)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FormattedValue) and ast.unparse(node.value).startswith(("suggest(", "mention("))
    ]
    assert not found, "these commands would not be spelt for the reader. Put them into a Message:\n" + "\n".join(found)


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ('fail("see `kingbus status`")', True),
        ('fail("see `kubectl kingbus logs`")', True),
        ('fail("see kingbus archive status")', True),
        ('fail(f"run `kingbus {command}`")', True),
        ('fail("run `kingbus "\n     "members add`")', True),
        ("fail(f\"{x}{'; see `kingbus status`' if y else ''}\")", True),
        ('fail(Message("see ", suggest("status")))', False),
        ('fail("wait for `kubectl kingbus`, or install kingbus again")', False),
        ('"""Runs `kingbus status`."""', False),
        ('option(help="As for `kingbus status`.")', False),
        ('_KEEP_HELP: Final = "As for `kingbus status`."', False),
        ('write("# Written by `kingbus setup`.")', False),
    ],
)
def test_command_as_text_is_told_from_other_strings(code, is_found):
    assert any(commands_as_text(code)) == is_found
