"""The manual stays readable in an editor and complete in its navigation, and the README agrees with it."""

import re
from pathlib import Path

import pytest
import yaml
from support import markdown
from support.manual.documents import blocks
from support.paths import ROOT

DOCS = ROOT / "docs"
MANUAL = [page for page in DOCS.rglob("*.md") if page.parent.name != "decisions"]
GUIDES = [page for page in markdown.pages() if DOCS not in page.parents]


@pytest.mark.parametrize("page", sorted(MANUAL + GUIDES), ids=markdown.name)
def test_prose_lines_have_at_most_120_characters(page: Path) -> None:
    prose = re.sub(r"\n\n( {4}.*\n)+", "\n", markdown.without_code(page.read_text()))  # indented code too
    assert [line for line in prose.splitlines() if len(line) > 120 and not line.lstrip().startswith("|")] == []


def test_index_lists_every_page_once() -> None:
    listed = re.findall(r"^- \[.*?\]\((.*?)\)", (DOCS / "index.md").read_text(), re.M)
    pages = {str(page.relative_to(DOCS)) for page in MANUAL if page != DOCS / "index.md"}
    assert sorted(listed) == sorted([*pages, "decisions/README.md"])
    parts = {page.partition("/")[0] for page in pages}
    assert parts == {"tutorials", "tasks", "explanations", "reference", "contributing"}


def test_readme_starts_kubernetes_with_the_tutorials_commands() -> None:
    install, _ = blocks("README.md", "## Quick start on Kubernetes")
    assert install in "".join(blocks("docs/tutorials/kubernetes.md", "# Kingbus on Kubernetes"))


def test_readme_shows_the_manifest_that_the_end_to_end_tests_apply() -> None:
    (shown,) = blocks("README.md", "## Quick start on Kubernetes", "yaml")
    page = blocks("docs/tasks/kubernetes-set-up-a-cluster.md", "# Set up a cluster on Kubernetes", "yaml")
    tested = yaml.safe_load(next(block for block in page if "kind: BinlogCluster" in block))
    del tested["spec"]["bootstrap"]  # it matters only with an archive
    assert yaml.safe_load(shown) == tested
