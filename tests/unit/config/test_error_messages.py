"""Configuration errors are in Kingbus's words, not in pydantic's."""

from pathlib import Path

import pytest

from kingbus_node.config.loader import ConfigError, parse


@pytest.mark.parametrize(
    ("section", "key", "value", "expected"),
    [
        ("source", "user", "u" * 33, "expected at most 32 characters"),
        ("source", "endpoints", [], "expected 1 or more items"),
        ("source", "semi_sync", "perhaps", "expected true or false"),
        ("serve", "advertised_version", "", "expected 1 or more characters"),
        ("serve", "server_id", "one", "expected a whole number"),
        ("archive", "region", "EU", "expected a region in lower case such as eu-central-1"),
    ],
)
def test_the_error_says_what_was_expected(section, key, value, expected):
    with pytest.raises(ConfigError) as refused:
        parse({section: {key: value}}, Path(), {})
    (line,) = [line for line in str(refused.value).splitlines() if f"{section}.{key}:" in line]
    assert line.endswith(f": {expected}")
