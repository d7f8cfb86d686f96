"""No message puts an unquoted value into a command or an option that it suggests.

The rule reads each string together with its values, whether it takes them by f-string, `+`, `%`, `format` or
`Message`.
"""

import ast
import re

import pytest
from support.paths import ROOT

VALUE = "\0"
PROGRAMS = r"kingbus|kubectl|helm|sudo|systemctl|journalctl|ssh|scp|chmod|chown|mysql\w*|mariadb[\w-]*|aws|az|gcloud"
EXPECTS_A_WORD = re.compile(
    rf"""(?: (?<![\w-]) --[a-z][\w-]* [ =] [^\s`]*           # an option
           | (?:^|[\s(]) `(?:[a-z][\w-]*|\.|\0) [ ] [^`]*    # a command in backticks
           | (?:^|\n|:[ ]) [ ]* (?:{PROGRAMS}) [ ] (?:[^\n,;:]|:\S)*  # a command on a line of its own
           | ^[ ][ ] \0 [ ] [<>] [ ]                         # a redirection there
         ) \Z""",
    re.VERBOSE,
)
QUOTING = ("shell_words", "shlex.quote", "len", "suggest")
NOT_ADVICE = (
    "kingbus_node/demo/servers/",  # starts servers
    "kingbus_node/jobs/cluster_files/apply/machine.py",  # scripts, which quote their paths beforehand
    "kingbus_node/jobs/cluster_files/setup/scripts.py",
    "kingbus_operator/build/",  # the commands of containers
)
EXCEPTIONS = {
    # These messages repeat an option or a command that has failed.
    "api/connection.py": {"self._ca_file", "self._token_file"},
    "jobs/cluster_files/kubectl.py": {"' '.join(arguments[:3])"},
    "jobs/copies/inputs.py": {"password_file"},
    "jobs/copies/journal.py": {"note", "other"},
    "jobs/copies/verify/replica.py": {"min(self._unmatched)"},
    "jobs/recovery/restore/skipping.py": {"error"},
    "jobs/recovery/restore/tables/selection.py": {"text"},
    "jobs/recovery/undo/run.py": {"only"},
}
"""The values that need no quotes, by module."""


def pieces(node):
    """Return the texts and the values of an expression that builds a string."""
    match node:
        case ast.Constant(value=str(text)):
            return [text]
        case ast.JoinedStr(values=values):
            return [value.value for value in values]
        case ast.BinOp(left, ast.Add(), right):
            return pieces(left) + pieces(right)
        case ast.BinOp(ast.Constant(value=str(text)), ast.Mod(), values):
            return filled(text, "%[srd]", getattr(values, "elts", [values]))
        case ast.Call(ast.Name("Message"), values):
            return [piece for value in values for piece in pieces(value)]
        case ast.Call(ast.Attribute(ast.Name("logger")), [ast.Constant(value=str(text)), *values]):
            return filled(text, r"%[.\d]*[srdfg]", values)
        case ast.Call(ast.Attribute(ast.Constant(value=str(text)), "format"), values, keywords):
            return filled(text, r"\{\w*\}", [*values, *(keyword.value for keyword in keywords)])
    return [node]


def filled(template, placeholder, values):
    return [piece for pair in zip(re.split(placeholder, template), values, strict=False) for piece in pair]


def is_safe(value, before):
    match value:
        case ast.Call(func=function):
            return ast.unparse(function) in QUOTING and not before.endswith(("'", '"'))
        case ast.Name(id=name) | ast.Attribute(attr=name):
            is_subcommand = name == "command" and before.endswith("kingbus ")
            return is_subcommand or name.isupper()
    return False


def unquoted_values(source):
    """Yield the line, the preceding text and the expression of each unquoted value in a command or an option."""
    for node in ast.walk(ast.parse(source)):
        if not isinstance(node, ast.JoinedStr | ast.BinOp | ast.Call):
            continue
        parts = pieces(node)
        if not any(isinstance(part, str) and " " in part for part in parts):
            continue  # one word, such as an argument of a child process
        before = ""
        for part in parts:
            if not isinstance(part, str) and EXPECTS_A_WORD.search(before) and not is_safe(part, before):
                yield node.lineno, before, ast.unparse(part)
            before += part if isinstance(part, str) else VALUE


def test_every_value_in_a_suggested_command_is_quoted():
    found = set()
    for path in [*ROOT.glob("node/kingbus_node/**/*.py"), *ROOT.glob("operator/kingbus_operator/**/*.py")]:
        name = path.relative_to(ROOT).as_posix().partition("/")[2]
        if name.startswith(NOT_ADVICE):
            continue
        package, _, module = name.partition("/")
        for line, before, value in unquoted_values(path.read_bytes()):
            # The API server allows no name or label that would need quotes.
            is_kubernetes_name = package == "kingbus_operator" and re.search(r"kubectl (?!kingbus)[^`]*\Z", before)
            if not is_kubernetes_name and value not in EXCEPTIONS.get(module, ()):
                found.add(f"{name}:{line}: {value}")
    assert not found, "use suggest() or shell_words() from util/suggestions.py for:\n" + "\n".join(sorted(found))


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ('f"add --keep-table {name}"', True),
        ('f"add --keep-table=d.{name}"', True),
        ("f\"add --table '{name}'\"", True),
        ("f\"add --table '{shell_words(name)}'\"", True),
        ('"add --table " + name', True),
        ('"add --table %s" % name', True),
        ('Message("run ", suggest("restore"), " with --table ", name)', True),
        ('Message("run ", suggest("restore"), " with --table ", shell_words(name))', False),
        ('"add --table {}".format(name)', True),
        ('logger.info("%s: run `kingbus source rejoin %s`", len(a), name)', True),
        ('f"run `. {directory}/env`"', True),
        ('f"run `{program} -v {file}`"', True),
        ('f"Run:\\n  kingbus certs {host}"', True),
        ('f"  {client} < {file}"', True),
        ('f"add --keep-table {shell_words(name)} to leave {name}"', False),
        ('f"run `kingbus status` on {host}"', False),
        ('run([program, f"--host={host}"])', False),
    ],
)
def test_unquoted_value_is_told_from_prose(code, is_found):
    assert any(unquoted_values(code)) == is_found
