"""Logging setup for every process of a node: text or JSON lines on standard error.

Modules log with ``logging.getLogger(__name__)`` and pass structured fields in ``extra``, for example
``log.info("connected to the source", extra={"endpoint": str(endpoint)})``. In text the fields follow the message as
``key=value``; in JSON they are members of the object. Never pass a secret to a logger: no filter would catch it.
"""

import json
import logging
import sys
import time
from typing import Literal, TextIO

Level = Literal["debug", "info", "warning", "error"]
Format = Literal["text", "json"]

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}
_PACKAGE = "kingbus_node."

current: tuple[Level, Format] = ("info", "text")
"""The latest setup, which child processes inherit."""


def configure(level: Level, form: Format, stream: TextIO | None = None) -> None:
    """Send this process's log records to ``stream`` (default: standard error), replacing any earlier setup."""
    global current
    current = level, form
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(JsonFormatter() if form == "json" else TextFormatter())
    root = logging.getLogger()
    for old in root.handlers[:]:
        root.removeHandler(old)
    root.addHandler(handler)
    logging.captureWarnings(capture=True)
    set_level(level)


def set_level(level: Level) -> None:
    global current
    current = level, current[1]
    root = logging.getLogger()
    root.setLevel(level.upper())
    for name in ("asyncio", "aiohttp"):
        logging.getLogger(name).setLevel(max(logging.WARNING, root.level))


def _extra_fields(record: logging.LogRecord) -> dict[str, object]:
    return {name: value for name, value in vars(record).items() if name not in _STANDARD and value is not None}


def _time(record: logging.LogRecord) -> str:
    """Return the record's time in RFC 3339 format, in UTC with milliseconds."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created)) + f".{int(record.msecs):03d}Z"


def _trace(formatter: logging.Formatter, record: logging.LogRecord) -> str:
    parts = [formatter.formatException(record.exc_info)] if record.exc_info and record.exc_info[0] else []
    parts += [formatter.formatStack(record.stack_info)] if record.stack_info else []
    return "\n".join(parts)


def _escape(text: str) -> str:
    """Escape line breaks and other unprintable characters as JSON does, because a message may quote a client."""
    return text if text.isprintable() else "".join(c if c.isprintable() else json.dumps(c)[1:-1] for c in text)


class TextFormatter(logging.Formatter):
    """``2026-11-22T19:03:22.123Z INFO    source.reader  connected to the source endpoint=127.0.0.1:3306``."""

    def format(self, record: logging.LogRecord) -> str:
        fields = "".join(f" {name}={self._quote(value)}" for name, value in _extra_fields(record).items())
        name = record.name.removeprefix(_PACKAGE)
        line = f"{_time(record)} {record.levelname:<7} {name}  {_escape(record.getMessage())}{fields}"
        trace = _trace(self, record)
        return f"{line}\n{trace}" if trace else line

    @staticmethod
    def _quote(value: object) -> str:
        text = str(value)
        return text if text and text.isprintable() and not any(c in text for c in " \"'=") else json.dumps(text)


class JsonFormatter(logging.Formatter):
    """One JSON object per line: ``time``, ``level``, ``logger``, ``message``, extra fields, and any ``exception``."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "time": _time(record),
            "level": record.levelname.lower(),
            "logger": record.name.removeprefix(_PACKAGE),
            "message": record.getMessage(),
        }
        line |= {name: value for name, value in _extra_fields(record).items() if name not in line}
        if trace := _trace(self, record):
            line["exception"] = trace
        return json.dumps(line, default=str, ensure_ascii=False)
