"""Every public name of the latest release still exists. Other tests keep the reference pages equal to the code."""

from __future__ import annotations

import re

import pytest
import yaml
from support.commands import run
from support.paths import ROOT

from compatibility.versions import LATEST, RELEASES


def matches(pattern):
    return lambda text: set(re.findall(pattern, text, re.MULTILINE))


def by_heading(pattern):
    """Return a reader of a page's headings that are code, and of the names in the first column below each."""

    def names(text):
        heading = ""
        for line in text.splitlines():
            if re.match("#+ `", line):
                heading = line.lstrip("# ")
                yield heading
            elif line.startswith("| `"):
                yield from (f"{heading} {name}" for name in re.findall(pattern, line.split(" | ")[0]))

    return names


def keys(value, prefix=""):
    for key, inner in value.items() if isinstance(value, dict) else ():
        yield prefix + key
        yield from keys(inner, f"{prefix}{key}.")


NAMES = {
    "docs/reference/cli.md": by_heading(r"(?<=[` ])--?\w[\w-]*"),
    "docs/reference/configuration.md": by_heading(r"`([\w.]+)`"),
    "docs/reference/http.md": matches(r"^\| `([A-Z]+ /\S*)`"),
    "docs/reference/metrics.md": matches(r"`([a-z]+_[a-z_]+)[`{]"),
    "docs/reference/alerts.md": matches(r"^## (Kingbus\w+)"),
    "deploy/helm/kingbus/values.yaml": lambda text: keys(yaml.safe_load(text)),
    "Makefile": matches(r"^([\w-]+):.*## "),
}


@pytest.mark.parametrize("file", NAMES)
def test_released_names_remain(file):
    released = set(NAMES[file](run("git", "-C", ROOT, "show", f"{RELEASES[LATEST]}:{file}").stdout))
    assert len(released) > 20
    assert released - set(NAMES[file]((ROOT / file).read_text())) == set()
