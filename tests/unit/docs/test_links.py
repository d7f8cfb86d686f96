"""Links in the documentation resolve: to files, to headings, and to the classes and functions that they name."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from support.paths import ROOT

PAGES = sorted(page for page in ROOT.glob("**/*.md") if not {".venv", "node_modules"} & {*page.parts})
_LINK = re.compile(r"\[(?P<text>[^\]]*)\]\((?P<to>(?!https?:|mailto:)[^)\s]*)\)")


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub and GitLab derive from a page's headings."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.M | re.S)
    headings = re.findall(r"^#+ +(.*)$", text, re.M)
    plain = (re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", one).lower() for one in headings)
    return {re.sub(r"[^\w\- ]", "", one).strip().replace(" ", "-") for one in plain}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_resolve(page: Path) -> None:
    for link in _LINK.finditer(page.read_text()):
        path, _, anchor = link["to"].partition("#")
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), link[0]
        if anchor and target.suffix == ".md":
            assert anchor in anchors(target), link[0]
        names = re.findall(r"`([\w.]+)`", link["text"]) if target.suffix == ".py" else []
        for name in (part for one in names if not one.endswith(".py") for part in one.split(".")):
            assert re.search(rf"(class|def) {name}\b", target.read_text()), link[0]
