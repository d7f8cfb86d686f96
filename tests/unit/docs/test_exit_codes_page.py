"""The table of exit codes agrees with the commands and their help texts."""

import re

from support.paths import ROOT

_PAGE = (ROOT / "docs/reference/exit-codes.md").read_text()
_LISTED = {
    (command, int(code))
    for code, cell in re.findall(r"^\| (\d+) \| (.*?) \|", _PAGE, re.M)
    for command in re.findall(r"`([a-z][a-z -]*?)(?: --[a-z-]+)?`", cell)
}
_HELP = dict(
    re.findall(r"^#+ `kingbus (.*?)`\n(.*?)(?=^#+ `|\Z)", (ROOT / "docs/reference/cli.md").read_text(), re.M | re.S)
)


def test_table_names_only_commands_that_exist() -> None:
    assert {command for command, _ in _LISTED} <= set(_HELP)


def test_table_has_each_special_code_that_a_help_text_names() -> None:
    named = {
        (command, int(code))
        for command, text in _HELP.items()
        for sentence in re.findall(r"\b[Ee]xits? (?:with|code)[^.]*", " ".join(text.split()))
        for code in re.findall(r"\b[2-9]\b", sentence)
    }
    assert ("binlogs undo", 4) in named
    assert named <= _LISTED
