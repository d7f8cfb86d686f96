"""Turns a node's responses into the views that the planner reads.

A response is decoded into the types of `kingbus_node.api`, which the nodes use to write it. A tenant chooses the nodes'
image, so whatever goes on into a BinlogCluster's status is limited in size. The commands in advice about the
source and its candidates are spelt for the kubectl plugin. Those about a single node keep the neutral form.
"""

from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime

from kingbus_node.api.binlogs import ArchiveStatus
from kingbus_node.api.cluster import BootstrapResult, ConfigStatus, Health, Member, Status
from kingbus_node.api.failover import AutomaticRejoin, LastFailover, NextFailover, Protection, SavedErrant, ServerHealth
from kingbus_node.api.placement import PlacedMember, Placement
from kingbus_node.api.source import Source, SourceDetails
from kingbus_node.api.standby import Standby
from kingbus_node.api.typed_messages import MESSAGE_KEY, decode_messages
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import FOR_PLUGIN
from kingbus_operator.kube.lenient import decode_leniently
from kingbus_operator.planning.observed import (
    ArchiveView,
    ConfigView,
    MemberView,
    NodeView,
    RejoinView,
    SavedErrantView,
    ServerView,
    SourceChangeView,
    SourceView,
    dig,
    dig_list,
)

_NODES = "-nodes."
"""A substring of every pod's address, in any namespace: the end of the headless Service's name."""

MAX_TEXT_LENGTH = 8192  # maximum length of any text that is passed on
_MAX_WARNINGS = 3
_MAX_MEMBERS = 100
_MAX_REASONS = 20
_MAX_REASON_LENGTH = 1000
_MAX_SOURCE_ITEMS = 100  # of the source's endpoints, and of its warnings
_MAX_PARTS = 100  # of a message, and the words of a command
_MAX_ACCEPTED = 1000
_MAX_ITEMS = 32  # of any other list
_MAX_ITEM_LENGTH = 600
_MAX_POD_NAME_LENGTH = 63
_MAX_TIMESTAMP = 253402300799  # last second of the year 9999

_USED_ITEMS = {
    "members": slice(_MAX_MEMBERS),
    "reasons": slice(_MAX_REASONS),
    "endpoints": slice(_MAX_SOURCE_ITEMS),
    "warnings": slice(_MAX_SOURCE_ITEMS),
    "servers": slice(-_MAX_ITEMS, None),
    "saved_errant": slice(-_MAX_ITEMS, None),
    "nodes": slice(-_MAX_ITEMS, None),
    "foreign": slice(-_MAX_ITEMS, None),
    "obstacles": slice(_MAX_REASONS),
    "critical_hosts": slice(_MAX_ITEMS),
    "accepted_differences": slice(-_MAX_ACCEPTED, None),  # the operator's own come last
    MESSAGE_KEY: slice(_MAX_PARTS),
    "command": slice(_MAX_PARTS),
}
"""The items that are decoded, by the name of their list. Add a list here before reading it from a decoded type."""


def node_view(response: Mapping[str, object], source_response: Mapping[str, object], host: str = "") -> NodeView:
    """Read ``GET /v1/status`` and a leader's ``GET /v1/source``. `host` is the node's verified host name.

    Raises TypeError if the term or a member is malformed. The decoded types give a default for a field that is missing
    or malformed, so `response` itself is asked where the difference matters.
    """
    _check_raft_state(response)
    status = decode_response(Status, response)
    return NodeView(
        role=status.role,
        term=status.term,
        leader=_text(status.leader),
        quorum=status.quorum,
        ready=status.ready,
        reasons=tuple(str(reason)[:_MAX_REASON_LENGTH] for reason in status.reasons),
        members=tuple(_member(member, host) for member in status.members),
        source=_source(status.source, response, source_response),
        executed=status.gtid.executed,
        purged=status.gtid.purged,
        position=_text(status.gtid.position),
        replicas=len(dig_list(response, "replicas")),
        protected=_protection(status.protected),
        failover_seconds=None if status.protected is None else _seconds(status.protected.failover_seconds),
        archive=_archive(status.archive),
        health=_health(status.verdict),
        version=_text(status.version),
        cluster=status.cluster_id,
        incarnation=status.disk,
        empty=_is_empty(response),
        last_index=status.last_index,
        last_term=status.last_term,
        suspended=_text(status.suspended) if status.copying is None else None,
        copied=0 if status.copying is None else status.copying.done_bytes,
        changing_members=status.members_change,
        awaited_voters=status.awaited_voters,
        config=_config(status.config),
        servers=tuple(map(_server, status.servers)),
        source_change=_source_change(status),
        failover_obstacle=_failover_obstacle(status.next_failover),
        rejoins=tuple(_rejoin(one.server, one.rejoin) for one in status.servers if one.rejoin is not None),
        saved_errant=tuple(_saved_errant(saved) for saved in status.saved_errant if not saved.dismissed),
        placement=_placement(status.placement),
        is_standby=status.is_standby,
        standby=_standby(status.standby),
        takeover=status.takeover,
        accepted_differences=tuple(status.accepted_differences),
    )


def bootstrap_warnings(result: BootstrapResult) -> list[str]:
    """Return the first warnings of a bootstrap, for its Event."""
    return [_for_plugin(warning) for warning in result.warnings[:_MAX_WARNINGS] if warning]


def decode_response[Record](kind: type[Record], response: object) -> Record:
    """Return the parts of a response that the operator uses as the dataclass `kind`."""
    return decode_leniently(kind, decode_messages(within_limits(response)))


def within_limits(response: object) -> object:
    """Return a JSON value with each list cut to its `_USED_ITEMS`, at any depth. All other lists become empty. Strings
    are cut to `MAX_TEXT_LENGTH`.

    Decoding blocks the event loop that all clusters share, and takes 0.4 s for the longest list that a node may send.
    """
    if isinstance(response, str):
        return response[:MAX_TEXT_LENGTH]
    if not isinstance(response, dict):
        return response
    shortened: dict[str, object] = {}
    for name, value in response.items():
        if isinstance(value, list):
            used = value[_USED_ITEMS[name]] if name in _USED_ITEMS else []
            shortened[name] = [within_limits(item) for item in used]
        else:
            shortened[name] = within_limits(value)
    return shortened


def _check_raft_state(response: Mapping[str, object]) -> None:
    """Refuse a malformed term or member. The operator counts the quorum by them, so no default can stand in."""
    if not isinstance(response.get("term", 0), int):
        raise TypeError("expected a number as the term")
    if not all(isinstance(member, dict) for member in dig_list(response, "members")):
        raise TypeError("expected an object for each member")


def _is_empty(response: Mapping[str, object]) -> bool:
    """Return whether the node says that it has never belonged to a cluster. That allows a bootstrap, so neither a
    missing cluster id nor a malformed value counts as empty.
    """
    return response.get("cluster_id") == "" and not response.get("members") and not response.get("last_index")


def _member(member: Member, host: str) -> MemberView:
    """Name a member by the pod in its address, because a member reports its name only once it connects.

    Pods of other clusters keep their full address, since their names may match ours when volumes were copied.
    """
    pod, _, service = member.address.rpartition(":")[0].partition(".")
    if _NODES not in member.address:
        name = member.name
    elif service == host.partition(".")[2]:
        name = pod
    else:
        name = member.address
    return MemberView(name, member.role, member.connected, member.match_index, member.joining)


def _source(source: Source, response: Mapping[str, object], source_response: Mapping[str, object]) -> SourceView:
    details = decode_response(SourceDetails, source_response)
    settings = source_response.get("settings")  # stays JSON, because it is compared with the body of a request
    reports_semi_sync = isinstance(dig(response, "source", "semi_sync"), bool)
    reports_endpoints = isinstance(dig(settings, "endpoints"), list)
    return SourceView(
        endpoint=_text(source.endpoint),
        state=_text(source.state) or "connecting",
        error=_text(source.error),
        semi_sync=source.semi_sync if reports_semi_sync else None,
        lag_seconds=_seconds(source.lag_seconds),
        configured=tuple(details.settings.endpoints) if reports_endpoints else None,
        settings=settings if isinstance(settings, Mapping) else None,
        missing=_text(details.missing),
        warnings=tuple(map(str, details.warnings)),
    )


def _protection(protection: Protection | None) -> tuple[str, str] | None:
    if protection is None or not protection.state:
        return None
    return protection.state, _for_plugin(Message.join("; ", protection.reasons))


def _health(health: Health | None) -> tuple[str, str] | None:
    if health is None:
        return None
    state = _text(health.state)
    text = _for_plugin(health.summary)
    return (state, text) if state and text else None


def _archive(archive: ArchiveStatus | None) -> ArchiveView | None:
    if archive is None:
        return None
    return ArchiveView(
        url=_text(archive.url),
        recoverable=_moment(archive.recoverable),
        error=_text(archive.trouble or archive.hole),
        last_backup=_moment(archive.last_backup),
        last_backup_id=_text(archive.last_backup_id),
        foreign=_text(", ".join(archive.foreign)),
        choices=_for_plugin(archive.choices),
        awaits_source=archive.awaits_source,
    )


def _config(config: ConfigStatus | None) -> ConfigView:
    return ConfigView("") if config is None else ConfigView(config.file_sha256, _text(config.error))


def _server(server: ServerHealth) -> ServerView:
    return ServerView(
        _brief(server.server),
        may_be_empty=server.may_be_empty,
        unfinished=server.unfinished,
        role=_brief(server.role),
        state=_brief(server.state),
        reads_only=server.reads_only,
        takes_reads=server.takes_reads,
        lag_seconds=_seconds(server.applied_lag_seconds),
        problem=_brief(_for_plugin(server.error or server.obstacle)),
        behind=server.behind,
        manual_only=server.manual_only,
        awaits_comparison=server.comparing and not server.proved,
        comparison_error="" if server.proved else _brief(_for_plugin(server.comparison_error)),
    )


def _placement(placement: Placement | None) -> Placement | None:
    if placement is None or not placement.summary:
        return None
    members = [
        PlacedMember(_brief(one.name), _brief(one.address), one.kind, _brief(one.host), _brief(one.zone))
        for one in placement.members
    ]
    return replace(
        placement,
        summary=_for_plugin(placement.summary)[:_MAX_REASON_LENGTH],
        advice=_for_plugin(placement.advice)[:_MAX_REASON_LENGTH],
        members=tuple(members),
    )


def _standby(standby: Standby | None) -> Standby | None:
    if standby is None:
        return None
    obstacles = tuple(_brief(_for_plugin(obstacle)) for obstacle in standby.obstacles)
    return replace(standby, obstacles=obstacles, waiting_for=_brief(_for_plugin(standby.waiting_for)))


def _source_change(status: Status) -> SourceChangeView | None:
    """Return the last promotion: a switchover after the last failover, or else that failover."""
    last = status.later_promotion or status.last_failover
    if last is None or (time := _moment(last.time)) is None:
        return None
    reason = _brief(last.reason) if isinstance(last, LastFailover) else None
    return SourceChangeView(time, _brief(last.former), _brief(last.to), reason)


def _failover_obstacle(next_failover: NextFailover | None) -> str | None:
    if next_failover is None or next_failover.state != "blocked":
        return None
    return _brief(_for_plugin(next_failover.text))


def _rejoin(server: str, rejoin: AutomaticRejoin) -> RejoinView:
    return RejoinView(
        server=_brief(server),
        promotion=rejoin.promotion,
        state=_brief(rejoin.state),
        reason=_brief(_for_plugin(rejoin.reason)),
        advice=_brief(_for_plugin(rejoin.advice)),
    )


def _saved_errant(saved: SavedErrant) -> SavedErrantView:
    return SavedErrantView(
        id=_brief(saved.id),
        server=_brief(saved.server),
        transactions=saved.transactions,
        archive=_brief(saved.archive) if saved.archive else None,
        nodes=tuple(node[:_MAX_POD_NAME_LENGTH] for node in saved.nodes),
    )


def _for_plugin(text: Text) -> str:
    """Return a text of limited length, with its commands spelt for the kubectl plugin."""
    return Message(text).render(FOR_PLUGIN)[:MAX_TEXT_LENGTH]


def _text(text: Text | None) -> str | None:
    """Return a text of limited length, or None for an empty one."""
    return str(text)[:MAX_TEXT_LENGTH] if text else None


def _brief(text: str) -> str:
    """Shorten a text for a list in the BinlogCluster's status, which must stay small."""
    return text[:_MAX_ITEM_LENGTH]


def _seconds(seconds: float | None) -> float | None:
    """Return a duration, unless it is one that the API server would reject, such as NaN."""
    return float(seconds) if seconds is not None and 0 <= seconds < _MAX_TIMESTAMP else None


def _moment(seconds: float | None) -> datetime | None:
    if seconds is not None and 0 < seconds < _MAX_TIMESTAMP:
        return datetime.fromtimestamp(int(seconds), UTC)
    return None
