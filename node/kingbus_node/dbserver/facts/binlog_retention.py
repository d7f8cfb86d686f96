"""How long a server keeps a binlog file after it has closed it. A reader that is away for longer finds a gap."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.management import Provider, read_provider
from kingbus_node.dbserver.facts.variables import Variables, read_variables
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.units import format_duration, format_size

RDS_CONFIGURATION: Final = "mysql.rds_configuration"
"""The table with the retention of RDS and Aurora. An account needs SELECT on it."""
TOO_SHORT: Final = 3600
"""Seconds. Binlogs that are kept for no longer than this are gone before most outages are over."""

_HOUR: Final = 3600
_DAY: Final = 24 * _HOUR
_WEEK: Final = 7 * _DAY
_SECONDS: Final = "binlog_expire_logs_seconds"
_DAYS: Final = "expire_logs_days"
_RDS_HOURS: Final = "binlog retention hours"
_SIZE_LIMITS: Final = ("max_binlog_total_size", "binlog_space_limit")  # MariaDB's, and Percona Server's
_VARIABLES: Final = (_SECONDS, _DAYS, "binlog_expire_logs_auto_purge", *_SIZE_LIMITS, "max_binlog_size")


class Expiry(StrEnum):
    """When a server purges a closed file by its age. The API reports these values."""

    TIMED = "timed"
    NEVER = "never"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class BinlogRetention:
    expiry: Expiry
    seconds: int | None = None  # if TIMED; 0 means at once
    max_bytes: int | None = None  # a limit on the size of all files, which applies whatever their age
    basis: str = ""  # the settings that say so, or why it is unknown
    remedy: str = ""  # what to do, if it `is_too_short`, or is unknown but can be found out

    @property
    def is_too_short(self) -> bool:
        return self.seconds is not None and self.seconds <= TOO_SHORT

    def describe(self) -> str:
        """Return the words that follow "the source keeps its binlogs"."""
        limits = [] if self.seconds is None else [f"for {format_duration(self.seconds)}"]
        if self.max_bytes is not None:
            limits.append(f"up to {format_size(self.max_bytes)} in all")
        if self.expiry is Expiry.UNKNOWN:
            return f"for an unknown time ({self.basis})"
        if self.seconds == 0:
            return f"only until it closes them ({self.basis})"
        return f"{', and '.join(limits) or 'until an administrator purges them'} ({self.basis})"


def read_binlog_retention(server: Queries) -> BinlogRetention:
    """Needs no privilege, except SELECT on `RDS_CONFIGURATION` where that exists."""
    provider = read_provider(server)
    if (hours := _read_rds_hours(server)) is not None:
        return _on_rds(hours, is_recognized=provider is not None)
    if provider in (Provider.RDS, Provider.AURORA):  # they have the variables too, and ignore them
        return BinlogRetention(
            Expiry.UNKNOWN,
            basis=f"the account cannot read {RDS_CONFIGURATION}, and by default {provider} keeps none",
            remedy=f"Run GRANT SELECT ON {RDS_CONFIGURATION} TO the replication account, as the master user",
        )
    variables = read_variables(server, _VARIABLES)
    if provider is Provider.AZURE:
        return _on_azure(int(variables.get(_SECONDS, "0")))
    retention = _by_variables(variables)
    if provider is Provider.CLOUD_SQL and retention.expiry is Expiry.NEVER:
        return BinlogRetention(Expiry.UNKNOWN, basis=f"{provider} purges them by the instance's own settings")
    return retention


def _read_rds_hours(server: Queries) -> str | None:
    """Return RDS's setting, with '' for NULL. Return None if the server has none, or the account may not read it."""
    # A refused statement would appear in the server's audit log and error counters at every poll.
    if not server.query(
        "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'mysql' AND TABLE_NAME = 'rds_configuration'"
    ):
        return None
    try:
        rows = server.query(f"SELECT value FROM {RDS_CONFIGURATION} WHERE name = '{_RDS_HOURS}'")
    except QueryError, Refused:
        return None
    return (rows[0][0] or "") if rows else None


def _on_rds(hours: str, *, is_recognized: bool) -> BinlogRetention:
    seconds = int(hours) * _HOUR if hours.isdecimal() else 0
    remedy = f"Run CALL mysql.rds_set_configuration('{_RDS_HOURS}', {_WEEK // _HOUR}) on it, as the master user"
    if not is_recognized:
        remedy += f". If it is only a copy of an RDS server, revoke the account's SELECT on {RDS_CONFIGURATION} instead"
    return _timed(seconds, None, f"{_RDS_HOURS} = {hours or 'NULL'}", remedy)


def _on_azure(seconds: int) -> BinlogRetention:
    """Azure takes 0 for "at once", where a stock server takes it for "never"."""
    remedy = (
        f"In the Azure portal, set the server parameter {_SECONDS} to {_WEEK}, and keep Accelerated logs off, since "
        "it overrides that"
    )
    return _timed(seconds, None, f"{_SECONDS} = {seconds} on Azure", remedy)


def _by_variables(variables: Variables) -> BinlogRetention:
    # MySQL 8.0 has both variables, and uses the one that is not 0. In MariaDB they are the same setting.
    name = _SECONDS if _SECONDS in variables else _DAYS
    if variables.get(name) == "0" and float(variables.get(_DAYS, "0")):
        name = _DAYS
    unit = _DAY if name == _DAYS else 1
    seconds = round(float(variables.get(name, "0")) * unit)
    basis = f"{name} = {variables.get(name, '0')}"
    if variables.get("binlog_expire_logs_auto_purge") == "OFF":
        seconds = 0
        basis = "binlog_expire_logs_auto_purge = OFF"
    max_bytes = None
    if limit := next((each for each in _SIZE_LIMITS if int(variables.get(each, "0"))), None):
        max_bytes = int(variables[limit])
        if max_bytes <= int(variables["max_binlog_size"]):  # a full file exceeds the limit by itself
            remedy = f"Raise {limit} to what it writes in a day or more"
            return _timed(0, max_bytes, f"{limit} = {max_bytes}, which is at most one file", remedy)
        basis += f", {limit} = {max_bytes}"
    if seconds:
        return _timed(seconds, max_bytes, basis, f"Set {name} to {_WEEK // unit} or more on it")
    return BinlogRetention(Expiry.NEVER, max_bytes=max_bytes, basis=basis)


def _timed(seconds: int, max_bytes: int | None, basis: str, remedy: str) -> BinlogRetention:
    return BinlogRetention(Expiry.TIMED, seconds, max_bytes, basis, remedy if seconds <= TOO_SHORT else "")
