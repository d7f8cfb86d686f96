"""Reads audit lines, as dictionaries of their fields."""

import logging
import shlex
from pathlib import Path

import pytest

from kingbus_node.util.logging_setup import TextFormatter

LOGGER = "kingbus.audit"


def parse(log: str) -> list[dict[str, str]]:
    """Return the audit lines of a log in the text format."""
    lines = (line for line in log.splitlines() if f" {LOGGER}  " in line)
    return [dict(word.split("=", 1) for word in shlex.split(line) if "=" in word) for line in lines]


def of_file(log: Path, action: str) -> list[dict[str, str]]:
    return [line for line in parse(log.read_text(errors="replace")) if line.get("action") == action]


class Captured:
    """The audit lines that this process writes during a test."""

    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        caplog.set_level(logging.INFO, LOGGER)
        self._caplog = caplog

    def __call__(self) -> list[dict[str, str]]:
        return parse("\n".join(map(TextFormatter().format, self._caplog.records)))
