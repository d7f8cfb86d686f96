"""The rows of the table: what is set, how the source is loaded, and how it fails."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from bench.live.region import ROUND_TRIP


class Load(Enum):
    """What the clients do before the source fails."""

    IDLE = "idle"
    STEADY = "steady"
    FULL = "full"


class Fault(Enum):
    """How the source fails."""

    KILLED = "killed"
    FROZEN = "frozen"
    SITE_LOST = "site lost"  # together with the leader, and no packet passes


@dataclass(frozen=True, slots=True)
class KingbusSettings:
    """The differences from a new cluster.

    `failover` replaces settings of ``source.failover``, and None removes one. With `default_appliers`, the servers
    apply as they did before `prepare`.
    """

    failover: Mapping[str, str | None] = field(default_factory=dict)
    default_appliers: bool = False


@dataclass(frozen=True, slots=True)
class GroupSettings:
    """`expel_timeout` is the SQL value of group_replication_member_expel_timeout."""

    expel_timeout: str


@dataclass(frozen=True, slots=True)
class Row:
    """One measurement. `round_trip` is in seconds."""

    name: str
    settings: KingbusSettings | GroupSettings
    load: Load
    fault: Fault = Fault.KILLED
    round_trip: float = ROUND_TRIP

    @property
    def has_short_wait(self) -> bool:
        """Whether ``crashed_after`` or ``host_down_after`` decides when the failover starts."""
        if not isinstance(self.settings, KingbusSettings):
            return False
        return self.fault is not Fault.FROZEN and "crashed_after" not in self.settings.failover


_NEW: Final = KingbusSettings()
_AFTER_1S: Final = KingbusSettings({"after": "1s"})
_LONG_WAIT: Final = KingbusSettings({"crashed_after": None})
_EARLIER: Final = KingbusSettings({"crashed_after": None}, default_appliers=True)
_EARLIER_AFTER_1S: Final = KingbusSettings({"crashed_after": None, "after": "1s"}, default_appliers=True)
_GROUP: Final = GroupSettings("DEFAULT")
_SITE_ROUND_TRIPS_MS: Final = (1, 20)

# The rows with default appliers follow the other rows of Kingbus, because nothing sets the appliers up again.
ROWS: Final = (
    *(Row(load.value, _NEW, load) for load in Load),
    Row("frozen", _AFTER_1S, Load.IDLE, Fault.FROZEN),
    Row("frozen-steady", _AFTER_1S, Load.STEADY, Fault.FROZEN),
    *(Row(f"site-{ms}ms", _NEW, Load.STEADY, Fault.SITE_LOST, ms / 1000) for ms in _SITE_ROUND_TRIPS_MS),
    Row("long-wait-full", _LONG_WAIT, Load.FULL),
    Row("earlier-1s-steady", _EARLIER_AFTER_1S, Load.STEADY),
    *(Row(f"earlier-{load.value}", _EARLIER, load) for load in Load),
    *(Row(f"group-{load.value}", _GROUP, load) for load in Load),
    *(Row(f"group-no-expel-{load.value}", GroupSettings("0"), load) for load in Load),
    *(Row(f"group-site-{ms}ms", _GROUP, Load.STEADY, Fault.SITE_LOST, ms / 1000) for ms in _SITE_ROUND_TRIPS_MS),
)

LEGEND: Final = """\
idle, steady, full  a new cluster, with no load, 600 commits/s, or 64 clients as fast as they can
frozen              SIGSTOP instead of SIGKILL, with after: 1s (MySQL only)
site-1ms, site-20ms the source's site is lost with the leader, at this round trip and a steady load (needs nft)
long-wait           without crashed_after
earlier             without crashed_after, and with the servers' default appliers
earlier-1s          the same, with after: 1s
group               Group Replication of MySQL 8.4 with its defaults
group-no-expel      the same, with group_replication_member_expel_timeout = 0
group-site          Group Replication with its defaults, which loses its primary's site"""
