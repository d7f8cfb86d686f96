"""Task pages have the same parts in the same order, and all output in the manual comes from a test."""

import re
from pathlib import Path

import pytest
from support import markdown, outputs
from support.paths import ROOT

TASKS = sorted(ROOT.glob("docs/tasks/*.md"))
_ORDER = re.compile(r"(Run it\n|(\d+\. .*\n){2,})Check the result\n(On Kubernetes\n)?(Special cases\n)?")


@pytest.mark.parametrize("page", TASKS, ids=lambda page: page.name)
def test_task_page_has_the_fixed_order(page: Path) -> None:
    prose = markdown.without_code(page.read_text())
    assert re.match(r"# .+\n\n[^#\n]", prose), "a title comes first, and then when to use the page"
    parts = "".join(re.findall(r"^## (.*\n)", prose, re.M))
    assert _ORDER.fullmatch(parts), f"the parts must match {_ORDER.pattern}"


def test_every_output_block_names_a_test_that_exists() -> None:
    code = "".join(path.read_text() for path in ROOT.glob("tests/**/test_*.py"))
    names = re.findall(r"^(?:async )?def (test_\w+)", code, re.M)
    assert outputs.everywhere()
    for block in outputs.everywhere():
        assert names.count(block.test) == 1, block
        assert block.text.strip(f"\n {outputs.OMITTED}"), f"{block} is empty: run `make outputs`"


@pytest.mark.parametrize("page", [*TASKS, *ROOT.glob("docs/tutorials/*.md")], ids=lambda page: page.name)
def test_no_output_is_written_by_hand(page: Path) -> None:
    openings = re.findall(r"^ *```(.*)", page.read_text(), re.M)[::2]
    assert not {"", "text", "console"} & set(openings)
