"""Reads and writes MySQL option files, by the rules of ``mysys/my_default.cc``. No error quotes a line, because any
line may hold a password.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.util import text_files
from kingbus_node.util.files import exists

CLIENT_GROUPS: Final = frozenset(("client", "client-server", "client-mariadb"))
"""The groups that all client programs read. The last two are MariaDB's."""
SQL_CLIENT_GROUPS: Final = CLIENT_GROUPS | {"mysql", "mariadb-client"}
"""The groups that the programs ``mysql`` and ``mariadb`` read."""

_MAX_DEPTH: Final = 10
_SPACE: Final = " \t\r\v\f"
_DIRECTIVE: Final = re.compile(r"!\s*(include|includedir)\s+(.+)")
_ESCAPES: Final = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "s": " ", '"': '"', "'": "'", "\\": "\\"}

Option = tuple[str, str | None]
"""A name, with hyphens and without ``loose-``, and its value. Surrogate escapes stand for bytes that are not UTF-8."""


class _Entry(NamedTuple):
    group: str
    option: Option
    where: str


class OptionFile:
    """The options of a file and of the files that it includes.

    :ivar missing: the files of ``!include`` that do not exist. They are skipped, as the servers' clients skip them.
    """

    def __init__(self, path: Path) -> None:
        """Read the files. Raises OperationError."""
        self.missing: list[Path] = []
        self._entries: list[_Entry] = []
        self._read(path, depth=0)

    def options(self, groups: Collection[str]) -> Iterator[Option]:
        """Yield the options of these groups, in the order of the files. Raises OperationError."""
        for group, (name, value), where in self._entries:
            if group in groups:
                if not re.fullmatch(r"[\w.-]+", name):
                    raise OperationError(f"{where}: expected an option in the form name=value", Reason.FILE)
                yield name, value

    def groups_with(self, *names: str) -> set[str]:
        """Return the groups that have one of these options."""
        return {group for group, (name, _), _ in self._entries if name in names}

    def _read(self, path: Path, depth: int) -> None:
        group = None
        for number, raw in enumerate(_lines(path), 1):
            line = raw.strip(_SPACE)
            where = f"{path}, line {number}"
            if not line or line[0] in "#;":
                continue
            if line[0] == "!":
                if depth == _MAX_DEPTH:
                    raise OperationError(
                        f"{where}: the option files include one another", Reason.FILE, advice="Remove the !include"
                    )
                for included in _included(line, where):
                    self._include(included, depth + 1)
            elif line[0] == "[":
                if "]" not in line:
                    raise OperationError(f"{where}: expected ] after the group's name", Reason.FILE)
                group = line[1 : line.index("]")].strip(_SPACE).lower()
            elif group is None:
                raise OperationError(
                    f"{where}: expected a group, such as [client], before the first option", Reason.FILE
                )
            else:
                self._entries.append(_Entry(group, _parse_option(line), where))

    def _include(self, path: Path, depth: int) -> None:
        if exists(path):
            self._read(path, depth)
        else:
            self.missing.append(path)


def format_client_options(options: Mapping[str, str]) -> bytes:
    """Return an option file from which a client program reads exactly these values."""
    escapes = {ord(character): f"\\{letter}" for letter, character in _ESCAPES.items() if letter in 'nr"\\'}
    lines = "".join(f'{name}="{value.translate(escapes)}"\n' for name, value in options.items())
    return f"[client]\n{lines}".encode(errors="surrogateescape")


def _lines(path: Path) -> list[str]:
    try:
        data = text_files.read_bytes(path)
        if b"\0" in data:  # such as the encrypted .mylogin.cnf
            raise text_files.NotTextError
    except OSError as error:
        raise OperationError(
            f"cannot read the option file {path}", Reason.FILE, cause=error.strerror or error
        ) from error
    return re.split(r"\r\n|\r|\n", data.decode(errors="surrogateescape"))


def _included(line: str, where: str) -> list[Path]:
    match = _DIRECTIVE.fullmatch(line)
    if match is None:
        raise OperationError(f"{where}: expected !include FILE or !includedir DIRECTORY", Reason.FILE)
    path = Path(match[2]).expanduser()
    if match[1] == "include":
        return [path]
    try:
        return sorted(file for file in path.iterdir() if file.suffix == ".cnf")
    except OSError as error:
        raise OperationError(
            f"{where}: cannot read the directory {path}", Reason.FILE, cause=error.strerror or error
        ) from error


def _parse_option(line: str) -> Option:
    name, has_value, value = _without_comment(line).partition("=")
    name = name.strip(_SPACE).lower().replace("_", "-").removeprefix("loose-")
    return name, _unquote(value.strip(_SPACE)) if has_value else None


def _without_comment(line: str) -> str:
    """Cut the line at the first ``#`` outside quotes."""
    quote = ""
    escaped = False
    for at, character in enumerate(line):
        if character in "'\"" and not escaped:
            quote = character if not quote else "" if quote == character else quote
        if character == "#" and not quote:
            return line[:at]
        escaped = bool(quote) and character == "\\" and not escaped
    return line


def _unquote(value: str) -> str:
    if len(value) > 1 and value[0] in "'\"" and value[-1] == value[0]:
        value = value[1:-1]
    return re.sub(r"\\(.)", lambda match: _ESCAPES.get(match[1], match[0]), value)
