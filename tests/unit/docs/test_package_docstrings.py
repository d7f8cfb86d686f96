"""The docstrings of packages are the map of the code, so the modules and paths that they name must exist."""

import ast
import re
from pathlib import Path

import pytest
from support.paths import ROOT

_NODE = ROOT / "node/kingbus_node"
_OPERATOR = ROOT / "operator/kingbus_operator"
_SUPPORT = ROOT / "tests/support"

# A lower-case name between single backticks. A class or a constant may follow it, as in `errors.BinlogError`.
_MODULE = re.compile(r"(?<!`)`([a-z_][a-z0-9_.]*)(?:\.[A-Z]\w*)?`(?!`)")
_LISTED_MODULE = re.compile(r"^`(\w+)`  ", re.MULTILINE)
_PATH = re.compile(r"``((?:tests|docs|deploy)/[\w./-]*)``")


def has_module(package: Path, name: str) -> bool:
    path = package.joinpath(*name.split("."))
    return path.with_suffix(".py").is_file() or (path / "__init__.py").is_file()


def missing_names(docstring: str, package: Path, top: Path) -> list[str]:
    """Return the modules and paths that a package's docstring names, but that do not exist.

    A name in the first column of a list must be the package's own. Any other may also start at the `top` package.
    """
    listed = _LISTED_MODULE.findall(docstring)
    missing = [path for path in _PATH.findall(docstring) if not (ROOT / path).exists()]
    for name in _MODULE.findall(docstring):
        places = [package] if name in listed else [package, top]
        if not any(has_module(place, name) for place in places):
            missing.append(name)
    return missing


@pytest.mark.parametrize("top", [_NODE, _OPERATOR, _SUPPORT], ids=["node", "operator", "support"])
def test_package_docstrings_name_modules_and_paths_that_exist(top: Path) -> None:
    files = sorted(top.rglob("__init__.py"))
    assert files
    missing = []
    for file in files:
        docstring = ast.get_docstring(ast.parse(file.read_bytes()))
        assert docstring, f"{file} has no docstring"
        missing += [f"{file.relative_to(ROOT)}: {name}" for name in missing_names(docstring, file.parent, top)]
    assert missing == [], "correct these names, or use double backticks for a word that is not a module"


@pytest.mark.parametrize(
    ("docstring", "missing"),
    [
        ("`core`, `store`, `store.log`, `Class`, ``a_setting`` and ``tests/unit/``", []),
        ("Start at `gone`.", ["gone"]),
        ("`store.gone` and `gone.Class`", ["store.gone", "gone"]),
        ("`store`  exists, but not in this package", ["store"]),
        ("Tests: ``tests/unit/test_gone.py``.", ["tests/unit/test_gone.py"]),
    ],
)
def test_missing_module_or_path_is_found(docstring: str, missing: list[str]) -> None:
    assert missing_names(docstring, _NODE / "raft", _NODE) == missing
