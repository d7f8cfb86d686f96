"""A Sphinx extension that lets the same Markdown work in the repository and on the site.

- The navigation is the index page: each of its sections is a group, with the pages that it links to. Words after
  a link there are further search terms for that page.
- Decision records are outside the navigation and the search. Their list is in the navigation.
- A link that leaves docs/ leads to a page that shows that file, so that the site needs no network.
- Headings keep the anchors that they have in the repository, which alerts and messages name.
"""

import html
import re
from collections.abc import Iterator
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util import logging

logger = logging.getLogger(__name__)

_SCHEME = "repository:"
_LINK = re.compile(r"\]\((?P<path>[^)#:\s]+)(?:#[^)\s]*)?\)")
_LANGUAGES = {".py": "python", ".yaml": "yaml", ".md": "markdown"}
_linked_files: set[str] = set()


def _navigation(index: str) -> str:
    trees = []
    for section in index.split("\n## ")[1:]:
        pages = (link["path"] for link in _LINK.finditer(section) if not link["path"].startswith("../"))
        entries = "\n".join(pages)
        trees.append(f"\n```{{toctree}}\n:hidden:\n:caption: {section.splitlines()[0]}\n\n{entries}\n```\n")
    return "".join(trees)


def _read_source(app: Sphinx, name: str, source: list[str]) -> None:
    def redirect(link: re.Match[str]) -> str:
        target = ((app.srcdir / name).parent / link["path"]).resolve()
        if target.is_relative_to(app.srcdir):
            return link[0]
        if not target.exists():
            logger.warning("broken link to %s", link["path"], location=name)
            return link[0]
        path = target.relative_to(app.srcdir.parent).as_posix()
        _linked_files.add(path)
        return f"]({_SCHEME}{path})"

    app.env.note_dependency(app.srcdir / "index.md")  # it has the search terms of each page
    text = _LINK.sub(redirect, source[0])
    if name == "index":
        text = text.replace("\n## ", _navigation(source[0]) + "\n## ", 1)
    elif name.startswith("decisions/"):
        text = f"---\norphan: true\nnosearch: true\n---\n{text}"
    elif terms := re.search(rf"\({re.escape(name)}\.md\): (.+)", (app.srcdir / "index.md").read_text()):
        keywords = ", ".join(re.findall(r"\w+", terms[1]))
        text = f"---\nmyst:\n  html_meta:\n    keywords: {keywords}\n---\n{text}"
    source[0] = re.sub(r"```(text test_.*|haproxy)", "```text", text)


def _resolve(app: Sphinx, tree: nodes.document, name: str) -> None:
    for link in tree.findall(nodes.reference):
        if link.get("refuri", "").startswith(_SCHEME):
            link["refuri"] = app.builder.get_relative_uri(name, f"repository/{link['refuri'].removeprefix(_SCHEME)}")
    for section in tree.findall(nodes.section):
        if (slug := section.get("slug")) and slug not in tree.ids and slug not in section["ids"]:
            section["ids"].append(slug)


def _file_pages(app: Sphinx) -> Iterator[tuple[str, dict[str, str], str]]:
    for path in sorted(_linked_files):
        file = Path(app.srcdir.parent, path)
        text = file.read_text() if file.is_file() else "\n".join(sorted(one.name for one in file.glob("[!_.]*")))
        code = app.builder.highlighter.highlight_block(text, _LANGUAGES.get(file.suffix, "text"), force=True)
        body = f"<h1>{html.escape(file.name)}</h1><p>From the repository: <code>{html.escape(path)}</code></p>{code}"
        yield f"repository/{path}", {"title": path, "body": body}, "page.html"


def setup(app: Sphinx) -> None:
    app.connect("source-read", _read_source)
    app.connect("doctree-resolved", _resolve)
    app.connect("html-collect-pages", _file_pages)
