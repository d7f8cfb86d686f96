"""Finds the guards in a module's syntax tree, and compiles the module with a switch at each of them.

A guard is one of these:

- an ``if`` whose body ends by raising, returning, leaving a loop's round, or yielding or listing a reason
- ``return reason if condition else None``, also with '' or the other way round
- a call statement whose name says that it checks, waits or fences

Without the guard, its condition never holds, or its call is left out.
"""

import ast
import re
from collections import Counter
from dataclasses import dataclass
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path

_GUARDING_CALL = re.compile(
    r"(?:^|_)(?:check|require|refuse|verify|a?wait|barrier|outdate"
    r"|fenc(?:e|ing)|stop|read_only|semi_sync|flush|withdraw|protection)(?:_|$)"
)
_SWITCH = "__is_guard_on__"


@dataclass(frozen=True)
class Guard:
    name: str  # its file, function and code, which stay the same when other lines change
    line: int


class Switches:
    """Holds the guards of one package. In `sys.meta_path`, it adds the switches as the modules are imported."""

    def __init__(self, package):
        self._package = package
        self.guards = []
        self.removed = None  # the name of a guard
        self.triggered = Counter()  # how often each guard has acted, by name

    def is_on(self, name):
        self.triggered[name] += 1
        return name != self.removed

    def execute(self, path, namespace):
        rewriter = _Rewriter(path.name)
        tree = ast.fix_missing_locations(rewriter.visit(ast.parse(path.read_text())))
        self.guards += sorted(rewriter.guards, key=lambda guard: guard.line)
        namespace[_SWITCH] = self.is_on
        exec(compile(tree, path, "exec"), namespace)

    def find_spec(self, name, path, _target=None):
        if not name.startswith(f"{self._package}."):
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is not None:
            spec.loader = _Loader(name, spec.origin, self)
        return spec


class _Loader(SourceFileLoader):
    def __init__(self, name, path, switches):
        super().__init__(name, path)
        self._switches = switches

    def exec_module(self, module):
        self._switches.execute(Path(self.path), vars(module))


class _Rewriter(ast.NodeTransformer):
    def __init__(self, file):
        self.guards = []
        self._file = file
        self._function = ""
        self._names = Counter()

    def _add_guard(self, node, code):
        """Return the expression that asks whether the new guard is on."""
        name = f"{self._file} {self._function}: {code}"
        self._names[name] += 1
        if self._names[name] > 1:
            name += f" ({self._names[name]})"
        self.guards.append(Guard(name, node.lineno))
        return ast.Call(ast.Name(_SWITCH, ast.Load()), [ast.Constant(name)], [])

    def _switch_condition(self, node):
        switch = self._add_guard(node, f"if {ast.unparse(node.test)}")
        node.test = ast.BoolOp(ast.And(), [node.test, switch])

    def visit_FunctionDef(self, node):
        outer = self._function
        self._function = node.name
        self.generic_visit(node)
        self._function = outer
        return node

    def visit_If(self, node):
        if _leaves_or_objects(node.body[-1]):
            self._switch_condition(node)
        return self.generic_visit(node)

    def visit_Return(self, node):
        if isinstance(choice := node.value, ast.IfExp):
            if _is_nothing(choice.body):
                choice = ast.IfExp(ast.UnaryOp(ast.Not(), choice.test), choice.orelse, choice.body)
                node.value = ast.copy_location(choice, node)
            if _is_nothing(choice.orelse):
                self._switch_condition(choice)
        return node

    def visit_Expr(self, node):
        if not _GUARDING_CALL.search(_called_name(node.value)):
            return node
        switch = self._add_guard(node, f"{ast.unparse(node.value.func)}()")
        return ast.copy_location(ast.If(switch, [node], []), node)


def _leaves_or_objects(statement):
    if isinstance(statement, ast.Expr):
        is_listed = _called_name(statement.value) in ("append", "insert")
        return is_listed or isinstance(statement.value, ast.Yield | ast.YieldFrom)
    return isinstance(statement, ast.Raise | ast.Return | ast.Continue | ast.Break)


def _is_nothing(expression):
    return isinstance(expression, ast.Constant) and expression.value in (None, "")


def _called_name(expression):
    return ast.unparse(expression.func).rpartition(".")[2] if isinstance(expression, ast.Call) else ""
