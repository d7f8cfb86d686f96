"""Decides which losses the cluster survives, in pure functions.

Writes go on after a loss if a majority of the voters remains, and so does the source or a candidate. A witness is a
voter like any other here: its negative priority only keeps it from leading while another voter can.

There are two judgements. `Placement.survives` is about this moment, so a member that is unavailable counts as lost
already. `Placement.is_at_risk` is about the layout, in which every member counts, so that a restart does not change it.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Literal

from kingbus_node.api.placement import PlacedMember, Placement, Survives
from kingbus_node.util.listing import list_some

_Level = Literal["host", "zone"]


class Duty(Enum):
    """A member's part in keeping writes going."""

    VOTER = auto()
    SOURCE = auto()
    CANDIDATE = auto()
    NONE = auto()  # a learner, a read replica, or a server that the failover mode would not promote


@dataclass(frozen=True, slots=True)
class Participant:
    """A node or a server. `is_available`: it could do its duty now."""

    member: PlacedMember
    duty: Duty
    is_available: bool = True


def judge(participants: Sequence[Participant], failover_mode: str) -> Placement:
    """Return what the cluster survives. With the mode ``off``, only the nodes take part."""
    layout = _Layout(participants, failover_mode)
    survives = layout.survives()
    critical_hosts = layout.critical("host")
    critical_zones = layout.critical("zone")
    if critical_hosts:
        summary, advice = layout.describe_critical("host", critical_hosts)
    elif critical_zones:
        summary, advice = layout.describe_critical("zone", critical_zones)
        if survives == "host":
            summary += ". Any one host can be lost"
    else:
        summary, advice = layout.describe(survives)
    return Placement(
        survives=survives,
        summary=summary,
        advice=advice,
        is_at_risk=bool(critical_hosts or critical_zones),
        members=[one.member for one in participants],
        unknown=_names(layout.members_in("host", "")),
        critical_hosts=critical_hosts,
        critical_zones=critical_zones,
    )


class _Layout:
    def __init__(self, participants: Sequence[Participant], failover_mode: str) -> None:
        self._all = participants
        self._mode = failover_mode
        self._voters = [one for one in participants if one.duty is Duty.VOTER]
        self._servers = [one for one in participants if one.duty in (Duty.SOURCE, Duty.CANDIDATE)]
        self._unavailable = [one for one in (*self._voters, *self._servers) if not one.is_available]
        self._spare_voters = (len(self._voters) - 1) // 2
        # Without failover, Kingbus cannot keep writes going, and they do not depend on it.
        self._work = "replication" if failover_mode == "off" else "writes"

    # The decisions

    def places(self, level: _Level) -> list[str]:
        return sorted({_place(one, level) for one in self._all} - {""})

    def members_in(self, level: _Level, place: str) -> list[Participant]:
        """Return the members of a host or a zone. For '', return those whose place is not known."""
        return [one for one in self._all if _place(one, level) == place]

    def _loses_quorum(self, lost: Collection[Participant]) -> bool:
        return sum(voter in lost for voter in self._voters) > self._spare_voters

    def _loses_servers(self, lost: Collection[Participant]) -> bool:
        return bool(self._servers) and all(server in lost for server in self._servers)

    def _stops(self, lost: Collection[Participant]) -> bool:
        return self._loses_quorum(lost) or self._loses_servers(lost)

    def _stops_now(self, lost: Collection[Participant]) -> bool:
        return self._stops([*lost, *self._unavailable])

    def _fatal(self, level: _Level, stops: Callable[[Collection[Participant]], bool]) -> list[str]:
        return [place for place in self.places(level) if stops(self.members_in(level, place))]

    def critical(self, level: _Level) -> list[str]:
        """Return the places whose loss would stop writes although all members are up; none if there is only one."""
        return self._fatal(level, self._stops) if len(self.places(level)) > 1 else []

    def _is_sure_to_survive(self, level: _Level) -> bool:
        """Return whether any one place can be lost now, even if all members without a known place are there too."""
        unplaced = self.members_in(level, "")
        return not any(self._stops_now([*self.members_in(level, at), *unplaced]) for at in ("", *self.places(level)))

    def survives(self) -> Survives:
        if any(self._stops_now([one]) for one in self._all):
            return "nothing"
        if self._fatal("host", self._stops_now):
            return "process"
        if self._is_sure_to_survive("zone"):
            return "zone"
        return "host" if self._is_sure_to_survive("host") else "unknown"

    # The words

    def describe_critical(self, level: _Level, places: Sequence[str]) -> tuple[str, str]:
        """Return the summary and the advice for places whose loss would stop writes."""
        first, *others = places
        summary = f"the loss of {level} {first} would stop {self._work}: it has {self._holdings(level, first)}"
        if others:
            summary += f". So would the loss of {_either(others)}"
        moves = dict.fromkeys(move for place in places for move in self._moves(level, place))
        advice = _capitalized(", and ".join(moves))
        if len(self.places(level)) < 3 <= len(self._voters) and any(
            self._loses_quorum(self.members_in(level, place)) for place in places
        ):
            advice += f". That needs a third {level}"
        return summary, advice

    def _holdings(self, level: _Level, place: str) -> str:
        lost = self.members_in(level, place)
        parts = []
        if self._loses_quorum(lost):
            count = sum(voter in lost for voter in self._voters)
            parts.append("the only voter" if len(self._voters) == 1 else f"{count} of {len(self._voters)} voters")
        if self._loses_servers(lost):
            parts.append("the source and every candidate" if len(self._servers) > 1 else "the source")
        return ", and ".join(parts)

    def _moves(self, level: _Level, place: str) -> Iterator[str]:
        lost = self.members_in(level, place)
        if self._loses_quorum(lost) and len(self._voters) < 3:
            yield f"add nodes until three {level}s have a voter each"
        elif self._loses_quorum(lost):
            excess = _names([voter for voter in self._voters if voter in lost][self._spare_voters :])
            if len(excess) == 1:
                yield f"move {excess[0]} to a {level} that has no voter"
            else:
                yield f"move {list_some(excess)} to {level}s that have no voter"
        if self._loses_servers(lost):
            candidates = _names([server for server in self._servers if server.duty is Duty.CANDIDATE])
            if candidates:
                yield f"move {candidates[0]} to another {level}"
            else:
                yield f"add a candidate {'on' if level == 'host' else 'in'} another {level}"

    def describe(self, survives: Survives) -> tuple[str, str]:
        """Return the summary and the advice for a cluster that has no critical host or zone among several."""
        unknown = _names(self.members_in("host", ""))
        if survives == "zone":
            return self._describe_survival("zone"), ""
        if survives == "host":
            return self._describe_survival("host") + self._why_not_zone(), ""
        if survives == "unknown":
            summary = f"the loss of one host may stop {self._work}: no host is known for {list_some(unknown, 3)}"
            return summary, "See docs/reference/cluster.md#placement"
        if len(self.places("host")) == 1 and self._fatal("host", self._stops):
            return self._describe_one_host(survives, unknown), ""
        return self._describe_single_failure(survives), ""

    def _describe_one_host(self, survives: Survives, unknown: Sequence[str]) -> str:
        if unknown:
            (host,) = self.places("host")
            loss = f"the loss of host {host} would stop {self._work}: it has {self._holdings('host', host)}"
            return f"{loss}. No host is known for {list_some(unknown, 3)}"
        everything = "all nodes" if self._mode == "off" else "all nodes and servers"
        summary = f"{everything} are on one host, whose loss would stop {self._work}"
        return f"{summary}. Any one process can be lost" if survives == "process" else summary

    def _describe_survival(self, level: _Level) -> str:
        if self._mode == "off":
            return f"the nodes keep their quorum after the loss of any one {level}, but do not replace the source"
        by_hand = ", but a lost source needs a promotion by hand" if self._mode == "manual" else ""
        return f"writes go on after the loss of any one {level}{by_hand}"

    def _why_not_zone(self) -> str:
        """Return the sentence to add for a cluster that has zones, but might not survive the loss of one."""
        zones = self.places("zone")
        if not zones:
            return ""
        if unplaced := _names(self.members_in("zone", "")):
            return f". No zone is known for {list_some(unplaced, 3)}"
        if len(zones) == 1:
            return f". All are in zone {zones[0]}"
        fatal = _either(self._fatal("zone", self._stops_now))
        return ". " + _capitalized(f"{self._while_unavailable()}the loss of zone {fatal} would stop {self._work}")

    def _describe_single_failure(self, survives: Survives) -> str:
        if self._stops_now([]):
            return f"{self._while_unavailable()}the cluster cannot take writes"
        if survives == "process":
            loss = f"host {_either(self._fatal('host', self._stops_now))}"
        else:
            loss = _either(_names([one for one in self._all if self._stops_now([one])]))
        return f"{self._while_unavailable()}the loss of {loss} would stop {self._work}"

    def _while_unavailable(self) -> str:
        down = _names([one for one in self._unavailable if one.duty is not Duty.CANDIDATE])
        unfit = _names([one for one in self._unavailable if one.duty is Duty.CANDIDATE])
        states = []
        if down:
            states.append(f"{_joined(down, 'and')} {'is' if len(down) == 1 else 'are'} down")
        if unfit:
            states.append(f"{_joined(unfit, 'and')} cannot be promoted")
        return f"while {' and '.join(states)}, " if states else ""


def _place(participant: Participant, level: _Level) -> str:
    return participant.member.host if level == "host" else participant.member.zone


def _names(participants: Sequence[Participant]) -> list[str]:
    return [one.member.name for one in participants]


def _capitalized(text: str) -> str:
    return text[0].upper() + text[1:]  # `str.capitalize` would change the names in it


def _either(names: Sequence[str]) -> str:
    return _joined(names, "or")


def _joined(names: Sequence[str], conjunction: str) -> str:
    """Return "a", "a or b", or "a, b or c"."""
    return f" {conjunction} ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
