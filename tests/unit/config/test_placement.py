"""The section ``placement``: the forms that are accepted, and those that are refused."""

from pathlib import Path

import pytest

from kingbus_node.config.loader import ConfigError, parse
from kingbus_node.util.yaml_text import parse_yaml


def zones(text):
    document = f"source: {{endpoints: [db1], user: repl}}\nplacement:\n  zones: {text}"
    return parse(parse_yaml(document).value, Path(), {}).placement.zones


@pytest.mark.parametrize(
    ("text", "parsed"),
    [
        ("", {}),
        ("{east: }", {"east": ()}),
        ("{east: 'db1, kb1:7401,'}", {"east": ("db1", "kb1:7401")}),
        ("{east: [db1, ' db1']}", {"east": ("db1",)}),
        ("{1: [db1], 02: [db2]}", {"1": ("db1",), "02": ("db2",)}),
        ("{east: [db1], west: ['db1:3307']}", {"east": ("db1",), "west": ("db1:3307",)}),
        ("{v6: ['fd00::1', '[fd00::2]', '[fd00::3]:3306']}", {"v6": ("fd00::1", "fd00::2", "[fd00::3]:3306")}),
    ],
)
def test_zones_are_read_in_each_form(text, parsed):
    assert zones(text) == parsed


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{east: [db1], west: [db1]}", "db1 in only one of east and west"),
        ("{'': [db1]}", "a name that is not empty"),
        ("{no: [db1]}", "quotes around a name that YAML reads as false"),
        ("{1.10: [db1]}", "quotes around a name"),
        ("{east: ['']}", "a host or host:port as entry 1 of east"),
        ("{east: [db1 kb1]}", "a host or host:port as entry 1 of east"),
        ("{east: [3306]}", "a host or host:port as entry 1 of east"),
        ("{east: {db1: 1}}", "a list for east"),
        ("[east, west]", "a name for each list"),
    ],
)
def test_invalid_zones_are_refused_with_the_reason(text, words):
    with pytest.raises(ConfigError, match=rf"placement\.zones: expected {words}"):
        zones(text)
