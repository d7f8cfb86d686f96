"""Cuts a server's error messages down to what is known to hold no statement and no row's values.

A server quotes both freely, and a trigger can send any text with any error number. So a message is kept only as far as
it has one of the wordings in `server_wordings`. Any other, also one in another language, is replaced.

`dbserver` cuts each message where it arrives: in `QueryError`, and in the readers of a replica's errors. The errors of
a login and of a binlog dump stay whole, because there is no statement that they could quote.
"""

import functools
import re
from typing import Final

from kingbus_node.util.server_wordings import ER_SIGNAL_EXCEPTION, RECEIVER_ERRORS, WORDINGS

_HIDDEN: Final = "…"
_LEFT_OUT: Final = "the server's message is left out, because it may quote data"
_WHERE_TO_READ: Final = "the whole message is in that server's error log"
_MAX_MESSAGE: Final = 4096  # characters; a real server sends at most 1,024

_PLACEHOLDERS: Final = {
    "{name}": r"([^'\n]{0,400})",
    "{words}": r"([\w ,.:()`'@%=/&+#-]{1,400}?)",
    "{word}": r"([\w.$`-]{1,400})",
    "{n}": r"(-?\d+)",
    "{value}": "(.*)",
    "{rest}": "(.*)",
}
_PLACEHOLDER: Final = re.compile(r"(\{\w+\})")

_POSITION: Final = r"(?:master|source) log [\w./-]*, end_log_pos \d+"
_WORKER: Final = re.compile(
    r"(?:Coordinator stopped because there were error\(s\) in the worker\(s\)\. The most recent failure being: )?"
    rf"(?:Worker \d+ )?failed executing transaction '[\w:-]*'(?: at {_POSITION})?"
)
_SEE_WORKERS: Final = (
    ". See error log and/or performance_schema.replication_applier_status_by_worker table for more details about this "
    "failure or others, if any."
)
_STATEMENT_FAILED: Final = re.compile(r"Error '(.*?)' on query\. Default database: '([^'\n]*)'\. Query: ", re.DOTALL)
_ROWS_FAILED: Final = re.compile(r"(Could not execute \w+ event on table [^;\n]*); (.*?), Error_code: \d+;", re.DOTALL)
_ROWS_POSITION: Final = re.compile(rf"; the event's {_POSITION}\Z")
_TABLE_FAILED: Final = re.compile(r"Error executing row event: '(.*)'\Z", re.DOTALL)

_QUOTED_BY_OLDER_RELEASES: Final = re.compile(
    r"Error '.*' on query\. Default database: |Could not execute \w+ event on table .*, Error_code: "
    rf"|Query caused different errors on |Duplicate entry '(?!{_HIDDEN}')|near '(?!{_HIDDEN}').*' at line \d",
    re.DOTALL,
)
_KEYS: Final = re.compile(r"(has other values|has [\d,]+ rows? instead of [\d,]+), at .*", re.DOTALL)


def cut_error(code: int, message: str) -> str:
    """Return the safe part of the message with which a server has refused a statement."""
    return _cut_if_known(code, message) or _describe(code)


def is_known(code: int, message: str) -> bool:
    """Return whether `cut_error` recognizes a message, and so leaves out no more than its values."""
    return bool(_cut_if_known(code, message))


def cut_receiver_error(code: int, message: str) -> str:
    """Return the safe part of a replica's Last_IO_Error."""
    if not message or code in RECEIVER_ERRORS:
        return message
    return _with_pointer(cut_error(code, message), message)


def cut_applier_error(code: int, message: str) -> str:
    """Return the safe part of a replica's Last_SQL_Error, or of a worker's error: the GTID, table and position too."""
    if not message:
        return ""
    worker = _WORKER.match(message)
    if worker is None:
        return _with_pointer(_cut_failure(code, message), message)
    rest = message[worker.end() :]
    if rest in ("", _SEE_WORKERS):
        return message
    return _with_pointer(f"{worker[0]}; {_cut_failure(code, rest.removeprefix('; '))}", message)


def cut_older_text(text: str) -> str:
    """Cut a text that an earlier release may have sent or stored, from where it quotes a server's error or a key.

    Such a text does not mark the server's part, so this finds only the usual forms.
    """
    if found := _QUOTED_BY_OLDER_RELEASES.search(text):
        text = text[: found.start()] + cut_applier_error(0, text[found.start() :])
    return without_keys(text)


def without_keys(difference: str) -> str:
    """Return the description of a table that differs from its original, without the keys of the rows."""
    return _KEYS.sub(r"\1", difference)


def _cut_failure(code: int, message: str) -> str:
    """Cut the message with which an applier reports a failed event."""
    if found := _STATEMENT_FAILED.match(message):
        database = f" in the database '{found[2]}'" if found[2] else ""
        return f"a statement{database} failed: {cut_error(code, found[1])}"
    if found := _ROWS_FAILED.match(message):
        position = _ROWS_POSITION.search(message)
        return f"{found[1]}; {cut_error(code, found[2])}{position[0] if position else ''}"
    if found := _TABLE_FAILED.match(message):
        return f"Error executing row event: '{cut_error(code, found[1])}'"
    return cut_error(code, message)


def _with_pointer(cut: str, message: str) -> str:
    return cut if cut == message else f"{cut} ({_WHERE_TO_READ})"


def _cut_if_known(code: int, message: str) -> str:
    """Try all wordings: servers give some of them several numbers, and an applier may quote a warning."""
    if code == ER_SIGNAL_EXCEPTION:  # the application has written it
        return ""
    matches = ((wording, pattern.fullmatch(message[:_MAX_MESSAGE])) for wording, pattern in _patterns())
    return max((_fill(wording, found.groups()) for wording, found in matches if found), key=len, default="")


def _describe(code: int) -> str:
    """Return what can be said from an error's number alone."""
    if code not in WORDINGS:
        return _LEFT_OUT
    wording = WORDINGS[code][0]
    return _fill(wording, (_HIDDEN,) * len(_PLACEHOLDER.findall(wording)))


def _fill(wording: str, arguments: tuple[str, ...]) -> str:
    remaining = iter(arguments)

    def show(placeholder: re.Match[str]) -> str:
        return {"{value}": _HIDDEN, "{rest}": ""}.get(placeholder[0], next(remaining))

    return _PLACEHOLDER.sub(show, wording)


@functools.cache
def _patterns() -> list[tuple[str, re.Pattern[str]]]:
    def compiled(wording: str) -> re.Pattern[str]:
        parts = (_PLACEHOLDERS.get(part) or re.escape(part) for part in _PLACEHOLDER.split(wording))
        return re.compile("".join(parts), re.DOTALL)

    return [(wording, compiled(wording)) for wordings in WORDINGS.values() for wording in wordings]
