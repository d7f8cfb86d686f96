"""Tells the leader where the pods run, and reports which losses the cluster survives.

Only the operator may read pods, and only the leader knows which servers could be promoted. So the leader judges the
placement, and its judgement is shown only while it is about the places that the pods have now.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.api.placement import Place, Placement
from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.build.common import Names
from kingbus_operator.planning.actions import ReportPlaces
from kingbus_operator.planning.conditions import Condition
from kingbus_operator.planning.observed import MAX_PODS, ZONE_LABEL, Observed, ServerPodView, SourceServiceView
from kingbus_operator.planning.quorum import Quorum

SURVIVES_HOST_LOSS: Final = "SurvivesHostLoss"
AT_RISK_REASONS: Final = ("HostAtRisk", "ZoneAtRisk")
_SURVIVES: Final = {"zone": "Zone", "host": "Host", "process": "Process", "nothing": "Nothing"}
_MAX_MEMBERS: Final = 64
_NO_ZONES: Final = "Zones are not known, because the operator cannot read Kubernetes nodes"


@dataclass(frozen=True, slots=True)
class PlacementReport:
    """The parts of the BinlogCluster's status that describe the placement.

    :ivar field: ``status.placement``; None while the leader has no judgement of the current places
    :ivar caveat: the text that replaces a healthy leader's own verdict while that rests on outdated places
    """

    condition: Condition
    field: Json | None = None
    caveat: str = ""


def report_places(cluster: Cluster, observed: Observed, view: Quorum | None) -> Iterator[ReportPlaces]:
    """Send the pods' places to a leader that shows other ones."""
    places = pod_places(cluster, observed)
    if view is not None and view.node.placement is not None and _is_outdated(view.node.placement, places):
        yield ReportPlaces(places)


def pod_places(cluster: Cluster, observed: Observed) -> dict[str, Place]:
    """Return the place of each node and of each server behind a Service, by the host in its address.

    The place is empty for a pod that is pending or gone, because its successor may run anywhere.
    """

    def place(host: str, zone_label: str) -> Place:
        return Place(host, observed.zones.get(host) or zone_label) if host else Place()

    names = Names(cluster.name, cluster.namespace)
    places = {names.host(names.pod(ordinal)): Place() for ordinal in range(MAX_PODS)}
    places |= {names.host(pod.name): place(pod.host, pod.zone_label) for pod in observed.pods}
    for service in observed.source_services:
        if service.namespace != cluster.namespace or not service.selector:
            continue  # the operator does not know its pods, and it may not lead to a pod at all
        match _pods_behind(service, observed):
            case []:
                places[service.host] = Place()
            case [pod]:
                places[service.host] = place(pod.node, pod.labels.get(ZONE_LABEL, ""))
    return places


def _pods_behind(service: SourceServiceView, observed: Observed) -> list[ServerPodView]:
    """Return the running pods that a server's name leads to."""
    pods = {
        pod.uid: pod  # a pod is listed once for each selector that matches it
        for pod in observed.server_pods
        if pod.labels.items() >= set(service.selector) and service.pod_hostname in ("", pod.hostname)
    }
    return list(pods.values())


def _is_outdated(placement: Placement, places: Mapping[str, Place]) -> bool:
    shown = {one.address.rpartition(":")[0]: Place(one.host, one.zone) for one in placement.members}
    return any(shown[name] != places[name] for name in shown.keys() & places.keys())


def placement_report(cluster: Cluster, observed: Observed, view: Quorum | None) -> PlacementReport:
    """Return the leader's judgement of the placement, or else the reason why there is none."""
    if view is None or (placement := view.node.placement) is None:
        return PlacementReport(Condition(SURVIVES_HOST_LOSS, None, "NoLeader", "no leader reports the placement"))
    places = pod_places(cluster, observed)
    if _is_outdated(placement, places):
        text = f"the leader does not know yet where the pods run: {_describe_hosts(observed)}"
        caveat = text if len(observed.hosts) > 1 else ""
        return PlacementReport(Condition(SURVIVES_HOST_LOSS, None, "Pending", text), caveat=caveat)

    sentences = [placement.summary, placement.advice]
    if any(place.host and not place.zone and observed.zones.get(place.host, "") is None for place in places.values()):
        sentences.append(_NO_ZONES)
    message = ". ".join(sentence.removesuffix(".") for sentence in sentences if sentence)
    holds, reason = _status_and_reason(placement)
    return PlacementReport(Condition(SURVIVES_HOST_LOSS, holds, reason, message), _field(placement))


def _status_and_reason(placement: Placement) -> tuple[bool | None, str]:
    if placement.critical_hosts:
        return False, "HostAtRisk"
    if placement.survives == "zone":
        return True, "SurvivesZone"
    if placement.survives == "host":
        return True, "ZoneAtRisk" if placement.is_at_risk else "SurvivesHost"
    if placement.survives in ("process", "nothing"):
        hosts = {member.host for member in placement.members} - {""}
        return False, "OneHost" if len(hosts) == 1 else "MemberUnavailable"
    return None, "HostsUnknown"


def _describe_hosts(observed: Observed) -> str:
    hosts = {pod.name: pod.host for pod in observed.pods} | {pod.name: pod.node for pod in observed.server_pods}
    return "; ".join(
        f"{host} has {', '.join(pod for pod in hosts if hosts[pod] == host)}" for host in sorted(observed.hosts)
    )


def _field(placement: Placement) -> Json:
    members = [
        {key: value for key, value in (("name", one.name), ("host", one.host), ("zone", one.zone)) if value}
        for one in placement.members[:_MAX_MEMBERS]
    ]
    return {"survives": _SURVIVES.get(placement.survives, "Unknown"), "members": members}
