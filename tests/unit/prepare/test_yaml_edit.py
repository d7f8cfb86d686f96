"""A command's edit of a YAML file keeps what people have written around the values."""

import pytest

from kingbus_node.jobs.cluster_files.yaml_edit import edited_yaml
from kingbus_node.util.yaml_text import parse_yaml

TEXT = """\
# Orders
source:
  endpoints: [db1:3306]  # in rack 4
  server_id: 100
  failover:
    mode: manual
    candidates:
    - db2:3306  # rack 5
    - db3:3306
# Ask before you change this
storage: {scrub: 3d}
"""
COMMENTS = ("# Orders", "# in rack 4", "# Ask before you change this")


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\n")])
@pytest.mark.parametrize(
    "edit",
    [
        lambda source: source.pop("failover"),
        lambda source: source["failover"].update(mode="off"),  # which YAML 1.1 reads as false
        lambda source: source["failover"]["candidates"].pop(),
        lambda source: source["endpoints"].insert(0, "[::1]:3306"),
        lambda source: source.update(tls={"mode": "required"}, user="0101"),
    ],
)
def test_comments_survive_an_edit(edit, newline, encoding):
    value = parse_yaml(TEXT).value
    edit(value["source"])
    text = edited_yaml(TEXT.replace("\n", newline).encode(encoding), value).decode()
    assert parse_yaml(text).value == value
    assert [text.count(comment) for comment in COMMENTS] == [1, 1, 1]
    assert text.endswith(f"this{newline}storage: {{scrub: 3d}}{newline}")


def test_change_does_not_spread_through_an_anchor():
    value = {"a": {"x": 2}, "b": {"x": 1}}
    assert parse_yaml(edited_yaml(b"a: &same {x: 1}  # shared\nb: *same\n", value).decode()).value == value
