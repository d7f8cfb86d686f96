"""The changes that only a provider's console can make, in that provider's words."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from kingbus_node.dbserver.facts.management import Provider
from kingbus_node.util.addresses import Address


class _Words(NamedTuple):
    """The terms of one provider's console."""

    place: str  # of the settings
    afterwards: str  # what puts them into effect
    binlog: str  # what turns the binlog on, which no setting does
    gtid_mode: str = "gtid_mode"


_WORDS: Final = {
    Provider.RDS: _Words(
        "the DB parameter group",
        "reboot the DB instance",
        "turn on automated backups, with a backup retention period of at least one day",
        "gtid-mode",
    ),
    Provider.AURORA: _Words(
        "the DB cluster parameter group",
        "reboot the writer instance",
        "name the cluster's writer endpoint, and set binlog_format in the DB cluster parameter group",
        "gtid-mode",
    ),
    Provider.CLOUD_SQL: _Words(
        "the database flags", "let the instance restart", "enable point-in-time recovery on the instance"
    ),
    Provider.AZURE: _Words(
        "the server parameters",
        "save them, raising gtid_mode by one step at a time",
        "check the server parameter log_bin",
    ),
}


def console_lines(provider: Provider, address: Address, settings: Mapping[str, str]) -> Iterator[str]:
    """Yield the instructions for settings that would be lines of my.cnf on another server."""
    words = _WORDS[provider]
    if "log_bin" in settings:
        yield f"{address} writes no binlog. On {provider}, {words.binlog}."
    if "server_id" in settings:
        yield f"{address} has one of the cluster's server ids. Change source.server_id or serve.server_id to another."
    if parameters := {name: value for name, value in settings.items() if name not in ("log_bin", "server_id")}:
        yield f"Set these in {words.place} of {address} on {provider}, and {words.afterwards}:"
        for name, value in parameters.items():
            yield f"    {words.gtid_mode if name == 'gtid_mode' else name} = {value}"


def row_format_advice(provider: Provider) -> str:
    return f"On {provider}, set binlog_format to ROW in {_WORDS[provider].place}."
