"""Shared helpers live in modules without tests, so that a test file can change without breaking another."""

import re

import pytest
from support.paths import ROOT

FOLDERS = ("tests", "bench", "scripts")
# A regular expression, because parsing a thousand files would take seconds.
IMPORT = re.compile(r"^ *(?:from [\w.]+ )?import (?:\([^)]*\)|[\w., ]+)", re.MULTILINE)
TEST_NAME = re.compile(r"\btest_\w+")


def imported_test_modules(code: str) -> list[str]:
    return [name for statement in IMPORT.findall(code) for name in TEST_NAME.findall(statement)]


def test_no_module_imports_a_test_module():
    paths = sorted(path for folder in FOLDERS for path in (ROOT / folder).rglob("*.py"))
    assert paths
    found = [f"{path.relative_to(ROOT)}: {name}" for path in paths for name in imported_test_modules(path.read_text())]
    assert found == [], "move what these import to tests/support/, or to a helper module beside the tests"


@pytest.mark.parametrize(
    ("code", "modules"),
    [
        ("from unit.store.test_log import entry", ["test_log"]),
        ("from unit.store import samples, test_log", ["test_log"]),
        ("from . import (\n    samples,\n    test_log,\n)", ["test_log"]),
        ("def late():\n    import unit.store.test_log as log", ["test_log"]),
        ("from unit.store.samples import latest_entry  # as in test_log", []),
    ],
)
def test_every_form_of_import_is_found(code, modules):
    assert imported_test_modules(code) == modules
