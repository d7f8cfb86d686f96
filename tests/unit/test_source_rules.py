"""Rules for the source code that the linters cannot express."""

import ast
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = ("node/kingbus_node", "operator/kingbus_operator", "bench")
MAY_SEND_STATEMENTS = (
    "node/kingbus_node/dbserver/",
    "node/kingbus_node/demo/",
    "node/kingbus_node/jobs/recovery/restore/script",  # frozen
    "bench/",
)
# A message may name a statement, so SHOW and CHANGE count only where a statement can begin, and before no prose.
STATEMENT = re.compile(
    r"(^|;)\s*(SHOW (ALL )?(REPLICA|SLAVE)S? STATUS|SHOW GRANTS|SHOW (FULL )?PROCESSLIST"
    r"|CHANGE (REPLICATION SOURCE|MASTER))(?!,? [a-z])"
    r"|(?i:_schema\.processlist)"
)
SEQUENCES = (ast.List, ast.ListComp, ast.Tuple, ast.JoinedStr)
PREDICATES = re.compile(r"bool|any|all|isinstance|isdisjoint|(starts|ends)with|_?(is|has|can|may|needs)_\w+")

Rule = Callable[[ast.Module], Iterator[int]]


def statements_of_dbserver(module: ast.Module) -> Iterator[int]:
    """Yield the line of each string with a statement that only `dbserver` may send."""
    docstrings = {node.value for node in ast.walk(module) if isinstance(node, ast.Expr)}
    for node in ast.walk(module):
        if is_text(node) and node not in docstrings and STATEMENT.search(str(node.value)):
            yield node.lineno


def multiplications_by_a_boolean(module: ast.Module) -> Iterator[int]:
    """Yield the line of each product with a condition. A name counts by its prefix, or by an annotation here."""
    flags = {name for node in ast.walk(module) if (name := annotated_as_bool(node))}
    for node in ast.walk(module):
        if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mult):
            for sequence, factor in ((node.left, node.right), (node.right, node.left)):
                if (isinstance(sequence, SEQUENCES) or is_text(sequence)) and is_boolean(factor, flags):
                    yield node.lineno


def is_text(node: ast.AST) -> bool:
    return isinstance(node, ast.Constant) and isinstance(node.value, str | bytes)


def annotated_as_bool(node: ast.AST) -> str | None:
    match node:
        case ast.arg(name, ast.Name("bool")) | ast.AnnAssign(ast.Name(name), ast.Name("bool")):
            return name
    return None


def is_boolean(node: ast.expr, flags: set[str]) -> bool:
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=values):
            return any(is_boolean(value, flags) for value in values)
        case ast.Call(func=function):
            return is_boolean(function, flags)
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name in flags or bool(PREDICATES.fullmatch(name))
    return False


def modules() -> Iterator[tuple[str, ast.Module]]:
    """Parse one module at a time: millions of kept nodes would slow every garbage collection in this process."""
    paths = (path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    return ((path.relative_to(ROOT).as_posix(), ast.parse(path.read_bytes())) for path in paths)


def violations(rule: Rule) -> list[str]:
    return [f"{path}:{line}" for path, module in modules() for line in rule(module)]


def test_only_dbserver_sends_statements_about_replication_grants_and_sessions():
    places = violations(statements_of_dbserver)
    assert places, "the rule does not even find the statements of dbserver"
    assert [place for place in places if not place.startswith(MAY_SEND_STATEMENTS)] == []


def test_no_list_or_string_is_multiplied_by_a_boolean():
    assert violations(multiplications_by_a_boolean) == []


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ('query("SHOW REPLICA STATUS")', True),
        ('query("SHOW ALL SLAVES STATUS")', True),
        ('query(f"SHOW GRANTS FOR {name}")', True),
        ('query("SELECT 1 FROM information_schema.PROCESSLIST")', True),
        ('query(f"STOP SLAVE; CHANGE MASTER TO {options}")', True),
        ('fail("try again when it has ended (see SHOW PROCESSLIST)")', False),
        ('fail("SHOW GRANTS does not show that")', False),
        ('"""SHOW REPLICA STATUS: a docstring."""', False),
    ],
)
def test_statement_is_told_from_a_message(code, is_found):
    assert any(statements_of_dbserver(ast.parse(code))) == is_found


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ('"s" * (count > 1)', True),
        ('(not quiet) * ["--verbose"]', True),
        ('f", {more}" * bool(more)', True),
        ("(flush,) * server.is_fenced", True),
        ('["--gtid"] * (logged and version >= (10,))', True),
        ('def select(lock: bool): return " FOR UPDATE" * lock', True),
        ('"-" * width', False),
        ("[0] * (count or 1)", False),
    ],
)
def test_condition_is_told_from_a_count(code, is_found):
    assert any(multiplications_by_a_boolean(ast.parse(code))) == is_found


def test_no_error_is_taken_for_a_missing_file():
    """`util.files` has functions that raise. A directory entry's method does too, and the demo decides nothing."""

    def checks(module):
        for node in ast.walk(module):
            if (
                isinstance(node, ast.Attribute)
                and node.attr in ("is_file", "is_dir")
                and ast.unparse(node.value) != "item"
            ) or (isinstance(node, ast.Call) and not node.args and getattr(node.func, "attr", "") == "exists"):
                yield node.lineno

    places = violations(checks)
    assert places, "the rule does not even find those of the demo"
    assert [place for place in places if not place.startswith(("node/kingbus_node/demo/", "bench/", "operator/"))] == []
