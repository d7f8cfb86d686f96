"""The types of settings, such as sizes, durations and addresses, and their parsers."""

import re
from pathlib import Path
from typing import Annotated, Literal

from pydantic import AfterValidator, BeforeValidator, Field, ValidationInfo
from pydantic_core import PydanticCustomError

from kingbus_node.util import units
from kingbus_node.util.addresses import MYSQL_PORT, Address, is_ip_address
from kingbus_node.util.gtid_text import FILE_POSITION, normalize_gtids

_UUID = r"[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}"
_GTIDS_OF_UUID = rf"{_UUID}(?::(?:[a-z_][a-z0-9_]{{0,31}}|\d+(?:-\d+)?))+"  # after the UUID: tags and intervals
MYSQL_GTID_SET = re.compile(rf"{_GTIDS_OF_UUID}(?:,{_GTIDS_OF_UUID})*", re.IGNORECASE)
_ARCHIVE = re.compile(
    r"((s3|az)://[a-z0-9][a-z0-9.-]{1,61}|gs://[a-z0-9][a-z0-9._-]{1,220})[a-z0-9](/[^\s?#]*)?|file:///[^\s?#]+"
)
MARIADB_POSITION = re.compile(r"\d+-\d+-\d+(?:,\d+-\d+-\d+)*")


def _expected_error(what: str) -> PydanticCustomError:
    return PydanticCustomError("kingbus_expected", "expected {what}", {"what": what})


def parse_size(value: object) -> int:
    try:
        return units.parse_size(str(value) if isinstance(value, int | str) else "")
    except units.UnitError as error:
        raise _expected_error(error.expected) from None


def parse_duration(value: object) -> float:
    if isinstance(value, float) and value >= 0:
        return value
    try:
        return units.parse_duration(str(value) if isinstance(value, int | str) else "")
    except units.UnitError as error:
        raise _expected_error(error.expected) from None


def parse_address(value: object, default_port: int | None) -> Address:
    if isinstance(value, Address):
        return value
    try:
        return Address.parse(value if isinstance(value, str) else "", default_port)
    except ValueError as error:
        raise _expected_error("an address as host:port or [ipv6]:port") from error


def with_default_port(port: int) -> BeforeValidator:
    return BeforeValidator(lambda value: parse_address(value, port))


def require_port(value: Address) -> Address:
    if value.port == 0:
        raise _expected_error("an address with a port from 1 to 65535")
    return value


def _split_commas(value: object) -> object:
    return [part.strip() for part in value.split(",") if part.strip()] if isinstance(value, str) else value


def _integer(value: object) -> object:
    """Accept only integers. Python would also take YAML's ``true`` and ``1.0``."""
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, str) and re.fullmatch(r"[+-]?\d+", value.strip()):
        return int(value)
    raise _expected_error("a whole number")


def _relative_to_file(value: Path, info: ValidationInfo) -> Path:
    base = info.context.get("base") if isinstance(info.context, dict) else None
    return (base / value.expanduser()) if isinstance(base, Path) else value.expanduser()


def _keyword(value: object) -> object:
    return value.strip().lower().replace("_", "-") if isinstance(value, str) else value


def _log_level(value: object) -> object:
    return "warning" if _keyword(value) == "warn" else _keyword(value)


def _parse_start(value: object) -> str:
    if isinstance(value, str):
        text = normalize_gtids(value)
        if text.lower() in ("earliest", "current"):
            return text.lower()
        if MYSQL_GTID_SET.fullmatch(text) or MARIADB_POSITION.fullmatch(text):
            return text
        if FILE_POSITION.fullmatch(value.strip()):
            return value.strip()
    raise _expected_error(
        "earliest, current, FILE:POSITION, a GTID set (uuid:1-5,...) or a MariaDB GTID position (0-1-5,...)"
    )


def _parse_workers(value: object) -> object:
    text = str(value).strip().lower() if isinstance(value, int | str) and not isinstance(value, bool) else ""
    if text == "auto" or (text.isdecimal() and 1 <= int(text) <= 64):
        return text if text == "auto" else int(text)
    raise _expected_error("auto or a whole number from 1 to 64")


def _failover_mode(value: object) -> object:
    """Accept a bare ``off``, which YAML reads as false."""
    return "off" if value is False else _keyword(value)


def _interval(value: object) -> float | None:
    """Parse a duration or ``off``, which YAML reads as false."""
    return None if value is None or value is False or _keyword(value) == "off" else parse_duration(value)


def _parse_archive_url(value: str) -> str:
    if not _ARCHIVE.fullmatch(value):
        raise _expected_error(
            "s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, or file:///DIRECTORY on a file system "
            "that all nodes share"
        )
    return value.rstrip("/")


def parse_groups(value: object) -> dict[str, tuple[str, ...]]:
    """Parse the members of each zone or host: a list, or a text with commas. A name may be a whole number."""
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise _expected_error("a name for each list of nodes and servers, such as {east: [db1, kb1]}")
    groups: dict[str, tuple[str, ...]] = {}
    group_of: dict[str, str] = {}
    for key, listed in value.items():
        name = _group_name(key)
        members = _group_members(name, listed)
        for member in members:
            if group_of.setdefault(member, name) != name:
                raise _expected_error(f"{member} in only one of {group_of[member]} and {name}")
        groups[name] = tuple(dict.fromkeys((*groups.get(name, ()), *members)))
    return groups


def _group_name(key: object) -> str:
    if isinstance(key, bool | float):
        raise _expected_error(f"quotes around a name that YAML reads as {str(key).lower()}")
    if not isinstance(key, str | int) or not (name := str(key).strip()) or not name.isprintable():
        raise _expected_error("a name that is not empty, and has no control characters")
    return name


def _group_members(name: str, listed: object) -> list[str]:
    entries = () if listed is None else _split_commas(listed)
    if not isinstance(entries, list | tuple):
        raise _expected_error(f"a list for {name}, such as [db1, kb1]")
    return [_group_member(entry, f"entry {number} of {name}") for number, entry in enumerate(entries, 1)]


def _group_member(entry: object, where: str) -> str:
    """Return a host, or a host with its port, as `Address` spells it."""
    text = entry.strip() if isinstance(entry, str) else ""
    try:
        address = Address(text, 0) if is_ip_address(text) else Address.parse(text, 0)
    except ValueError:
        raise _expected_error(f"a host or host:port as {where}") from None
    return str(address) if address.port else address.host


Size = Annotated[int, BeforeValidator(parse_size)]
Duration = Annotated[float, BeforeValidator(parse_duration)]
Integer = Annotated[int, BeforeValidator(_integer)]
ServerId = Annotated[int, BeforeValidator(_integer), Field(ge=1, le=2**32 - 1)]
Endpoint = Annotated[Address, with_default_port(MYSQL_PORT), AfterValidator(require_port)]
FilePath = Annotated[Path, AfterValidator(_relative_to_file)]
Keyword = BeforeValidator(_keyword)
Endpoints = Annotated[tuple[Endpoint, ...], BeforeValidator(_split_commas)]
Names = Annotated[tuple[Annotated[str, Field(min_length=1)], ...], BeforeValidator(_split_commas)]
Groups = Annotated[dict[str, tuple[str, ...]], BeforeValidator(parse_groups)]
_Algorithm = Annotated[Literal["zlib", "zstd", "uncompressed"], Keyword]
Compression = Annotated[tuple[_Algorithm, ...], BeforeValidator(_split_commas), Field(min_length=1)]
Workers = Annotated[Literal["auto"] | int, BeforeValidator(_parse_workers)]
FailoverMode = Annotated[Literal["off", "manual", "automatic"], BeforeValidator(_failover_mode)]
StartPosition = Annotated[str, BeforeValidator(_parse_start)]
Interval = Annotated[Annotated[float, Field(gt=0)] | None, BeforeValidator(_interval)]
ArchiveUrl = Annotated[str, AfterValidator(_parse_archive_url)]
LogLevel = Annotated[Literal["debug", "info", "warning", "error"], BeforeValidator(_log_level)]
