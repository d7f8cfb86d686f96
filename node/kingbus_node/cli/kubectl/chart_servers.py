"""Refuses to change the servers of the chart kingbus-mysql, and names the values that do."""

import re
from collections.abc import Sequence

from kingbus_node.cli.kubectl.arguments import parse
from kingbus_node.cli.kubectl.cluster import Cluster, fail
from kingbus_node.jobs.cluster_files.helm_release import HelmRelease
from kingbus_node.util.addresses import Address

_MIN_SERVERS = 2  # as in the chart's schema


def refuse_change_of_servers(cluster: Cluster, words: Sequence[str]) -> None:
    """Exit if ``candidates add`` or ``candidates retire`` would change what the chart's values say."""
    release = HelmRelease.of(cluster.resource)
    if release is None or not release.is_database_chart or words[0] != "candidates":
        return
    if words[1:2] == ["add"]:
        advice = _advice_to_add(cluster, release, words)
    elif words[1:2] == ["retire"]:
        advice = _advice_to_retire(cluster, release, parse(words).servers()[0])
    else:
        return
    if advice:
        fail(f"{release}, so nothing was changed. {advice}")


def _advice_to_add(cluster: Cluster, release: HelmRelease, words: Sequence[str]) -> str | None:
    command = parse(words)
    typed = command.values
    server = command.servers()[0]
    count = _count_servers(cluster)
    ordinal = _ordinal(cluster, server.host)
    if ordinal is None:
        if typed.keys() & {"priority", "manual_only"}:
            return "Set its value promotion.N.priority or promotion.N.manualOnly, where N is the number of a pod"
        if "reads_only" in typed or server.host in _listed_hosts(cluster):
            return None
        return f"Its candidates are its own pods. To add one, {release.set_values({'replicas': count + 1})}"
    values: dict[str, object] = {"replicas": ordinal + 1} if ordinal >= count else {}
    if "priority" in typed:
        values[f"promotion.{ordinal}.priority"] = int(typed["priority"])
    if typed.keys() & {"manual_only", "reads_only"}:
        values[f"promotion.{ordinal}.manualOnly"] = bool(typed.get("manual_only", True))
    if not values and server.host not in _listed_hosts(cluster):
        return f"The chart lists that server as {cluster.name}-mysql-{ordinal}.{cluster.name}-mysql. Use that name"
    return f"Instead, {release.set_values(values)}" if values else None


def _advice_to_retire(cluster: Cluster, release: HelmRelease, server: Address) -> str | None:
    count = _count_servers(cluster)
    ordinal = _ordinal(cluster, server.host)
    if ordinal is None or ordinal >= count:
        return None
    if ordinal == count - 1 and ordinal >= _MIN_SERVERS:
        return f"To remove that server, {release.set_values({'replicas': ordinal})}"
    manual_only = release.set_values({f"promotion.{ordinal}.manualOnly": True})
    return (
        f"The chart keeps at least {_MIN_SERVERS} servers, and can remove only its last pod. To keep a failover from "
        f"choosing that server, {manual_only}"
    )


def _listed_hosts(cluster: Cluster) -> list[str]:
    source = cluster.resource["spec"]["source"]
    return [one["host"] for one in (*source["endpoints"], *source.get("failover", {}).get("candidates", ()))]


def _count_servers(cluster: Cluster) -> int:
    ordinals = (_ordinal(cluster, host) for host in _listed_hosts(cluster))
    return 1 + max((ordinal for ordinal in ordinals if ordinal is not None), default=0)


def _ordinal(cluster: Cluster, host: str) -> int | None:
    """Return the number of a server's pod, or None for a server that is not the chart's."""
    found = re.fullmatch(rf"{cluster.name}-mysql-(\d+)(\.{cluster.name}-mysql(\..*)?)?", host)
    return int(found[1]) if found else None
