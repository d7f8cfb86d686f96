"""Reads the repository's Markdown files."""

import re
from pathlib import Path

from support.paths import ROOT

_FOLDERS = ("bench", "crds", "deploy", "docs", "node", "operator", "requirements", "scripts", "tests")


def files() -> list[Path]:
    """Return the repository's files, without what builds and test runs leave."""
    found = [*ROOT.iterdir(), *(path for folder in _FOLDERS for path in (ROOT / folder).rglob("*"))]
    left = re.compile(r"__pycache__|node_modules|\.egg-info|(^|/)\.")
    return sorted(path for path in found if path.is_file() and not left.search(name(path)))


def pages() -> list[Path]:
    return [path for path in files() if path.suffix == ".md"]


def name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def without_code(text: str) -> str:
    """Return Markdown without its fenced blocks."""
    return re.sub(r"^ *```.*?^ *```$", "", text, flags=re.M | re.S)


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub and GitLab derive from a page's headings."""
    headings = re.findall(r"^#+ +(.*)$", without_code(page.read_text()), re.M)
    plain = (re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", one).lower() for one in headings)
    return {re.sub(r"[^\w\- ]", "", one).strip().replace(" ", "-") for one in plain}
