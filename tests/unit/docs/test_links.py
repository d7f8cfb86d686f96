"""Links resolve: those in Markdown, and those that alerts, messages, help texts and comments make to the manual."""

import re
from pathlib import Path

import pytest
from support import markdown
from support.paths import ROOT

_LINK = re.compile(r"\[(?P<text>[^\]]*)\]\((?P<to>(?!https?:|mailto:)[^)\s]*)\)")
_MENTION = re.compile(r"(?<![\w/])(docs/[\w/-]+\.md)(?:#([\w-]+))?")
_PRINTED = (Path(__file__).parent / "data/printed-links.txt").read_text().split()
"""The links in the last release's code, alerts, charts and manifests. scripts/release/README.md renews the list."""


@pytest.mark.parametrize("page", markdown.pages(), ids=markdown.name)
def test_links_resolve(page: Path) -> None:
    for link in _LINK.finditer(page.read_text()):
        path, _, anchor = link["to"].partition("#")
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), link[0]
        if anchor and target.suffix == ".md":
            assert anchor in markdown.anchors(target), link[0]
        names = re.findall(r"`([\w.]+)`", link["text"]) if target.suffix == ".py" else []
        for name in (part for one in names if not one.endswith(".py") for part in one.split(".")):
            assert re.search(rf"(class|def) {name}\b", target.read_text()), link[0]


def test_code_and_manifests_name_pages_and_anchors_that_exist() -> None:
    mentions = [
        (markdown.name(file), page, anchor)
        for file in markdown.files()
        if file.suffix != ".md" and file != Path(__file__) and "data" not in file.relative_to(ROOT).parts
        for page, anchor in _MENTION.findall(file.read_text(errors="replace"))
    ]
    assert ("deploy/monitoring/rules.yaml", "docs/reference/alerts.md", "kingbusnodedown") in mentions
    anchors = {page: {"", *markdown.anchors(ROOT / page)} for _, page, _ in mentions if (ROOT / page).is_file()}
    assert [mention for mention in mentions if mention[2] not in anchors.get(mention[1], ())] == []


def test_links_that_the_last_release_prints_resolve() -> None:
    def resolves(link: str) -> bool:
        page, _, anchor = link.partition("#")
        return (ROOT / page).is_file() and anchor in {"", *markdown.anchors(ROOT / page)}

    assert "docs/reference/alerts.md#kingbusnodedown" in _PRINTED
    assert [link for link in _PRINTED if not resolves(link)] == []


def test_contributing_names_files_that_exist() -> None:
    existing = [f"/{markdown.name(file)}" for file in markdown.files()]
    named = re.findall(r"`([\w/]+(?:\.py|/))`", (ROOT / "CONTRIBUTING.md").read_text())
    assert [name for name in named if not any(f"/{name}" in path for path in existing)] == []
