"""Every public name of the last release still exists, unless the changelog names it.

Other tests keep the reference pages equal to the code.
"""

import json
import re
import tomllib

import pytest
import yaml
from support.paths import ROOT

from compatibility.versions import LATEST, released_file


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


def chart_values(text):
    return keys(yaml.safe_load(text))


def accepted_values(text):
    """Yield each key that a chart's schema describes, also those without a default, and each of its choices."""

    def names(schema, path):
        yield from (f"{path}={choice}" for choice in schema.get("enum", ()))
        for key, inner in schema.get("properties", {}).items():
            yield f"{path}.{key}"
            yield from names(inner, f"{path}.{key}")

    return names(json.loads(text), "")


def json_fields(text):
    """Yield the names in the tables of a page that describe JSON output."""
    for table in text.split("\n\n"):
        header, _, rows = table.partition("\n")
        if re.match(r"\|.* fields? \|", header):
            yield from re.findall("`([a-z_]+)`", rows)


def first_column(header):
    """Return a reader of the code in the first column of the tables that begin with `header`."""

    def names(text):
        for table in text.split("\n\n"):
            if table.startswith(f"| {header} |"):
                for row in table.splitlines()[2:]:
                    yield from re.findall("`(.+?)`", row.split(" | ")[0])

    return names


def http_parameters(text):
    """Yield each route's query parameters, body fields and response headers."""
    for section in text.split("\n## "):
        heading, _, body = section.partition("\n")
        if heading.startswith("`"):
            for name in re.findall(r"(?<=^\| `)\w+|Kingbus-[A-Z][\w-]+", body, re.MULTILINE):
                yield f"{heading} {name}"


def entry_points(text):
    """Return each program with its function. An editable installation keeps calling that function."""
    return tomllib.loads(text)["project"]["scripts"].items()


def extras(text):
    return tomllib.loads(text)["project"]["optional-dependencies"]


# For each kind of name: its file, its reader, and a number of names below which the reader must be broken.
NAMES = {
    "cli": ("docs/reference/cli.md", by_heading(r"(?<=[` ])--?\w[\w-]*"), 20),
    "configuration": ("docs/reference/configuration.md", by_heading(r"`([\w.]+)`"), 20),
    "http-routes": ("docs/reference/http.md", matches(r"^\| `([A-Z]+ /\S*)`"), 20),
    "http-parameters": ("docs/reference/http.md", http_parameters, 20),
    "sql-statements": ("docs/reference/sql.md", first_column("examples"), 20),
    "sql-functions": ("docs/reference/sql.md", matches(r"`([A-Z_]+)(?:\(\)`|` \(M)"), 20),
    "sql-variables": ("docs/reference/sql.md", matches(r"`([a-z][a-z_0-9]+)`"), 20),
    "metrics": ("docs/reference/metrics.md", matches(r"`([a-z]+_[a-z_]+)[`{]"), 20),
    "alerts": ("docs/reference/alerts.md", matches(r"^## (Kingbus\w+)"), 20),
    "crd": ("docs/reference/crd.md", by_heading(r"`(.+?)`"), 20),
    "chart-values": ("deploy/helm/kingbus/values.yaml", chart_values, 20),
    "cluster-files": ("docs/reference/cluster.md", first_column("in `cluster/`"), 10),
    "entry-points": ("pyproject.toml", entry_points, 4),
    "extras": ("pyproject.toml", extras, 2),
    "make-targets": ("Makefile", matches(r"^([\w-]+):.*## "), 20),
    "chart-schema": ("deploy/helm/kingbus/values.schema.json", accepted_values, 20),
    "mysql-chart-values": ("deploy/helm/kingbus-mysql/values.yaml", chart_values, 20),
    "mysql-chart-schema": ("deploy/helm/kingbus-mysql/values.schema.json", accepted_values, 20),
    "problem-codes": ("tests/compatibility/data/problem-codes.txt", str.split, 20),
    "audit-fields": ("docs/reference/security.md", first_column("field"), 7),
    **{
        f"json-{page}": (f"docs/reference/{page}.md", json_fields, 2)
        for page in ("backups", "cluster", "prepare", "rejoin", "restore", "undo")
    },
}


@pytest.mark.parametrize("kind", NAMES)
def test_released_names_remain(kind):
    file, read, fewest = NAMES[kind]
    released = set(read(released_file(LATEST, file)))
    assert len(released) >= fewest
    removed = released - set(read((ROOT / file).read_text()))
    upgrade_steps = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    assert {name for name in removed if f"{str(name).replace('.', ' ').split()[-1]}`" not in upgrade_steps} == set()
