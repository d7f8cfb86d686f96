"""Finds the BinlogCluster that a command of the plugin is for."""

import json
import subprocess
import sys
from collections.abc import Sequence
from typing import Any, NamedTuple, NoReturn

from kingbus_node.cli.kubectl.missing_status import why_no_status
from kingbus_node.jobs.cluster_files.helm_release import is_database_chart
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.util.addresses import MYSQL_PORT, Address


class Cluster(NamedTuple):
    name: str
    any_pod: str  # a target for which kubectl picks a pod, preferring a ready one
    paused: bool | None
    endpoints: object
    revision: int | None
    selector: str
    pods: Sequence[str]
    leader: str | None
    health: str
    service: Address  # where replicas reach it
    resource: dict[str, Any]

    @property
    def is_database_chart(self) -> bool:
        """Whether the chart kingbus-mysql has created it."""
        return is_database_chart(self.resource)

    def lists(self, server: str) -> bool:
        """Return whether HOST or HOST:PORT is the source, a candidate or a read replica of the spec."""
        source = self.resource["spec"]["source"]
        failover = source.get("failover", {})
        listed = (*source["endpoints"], *failover.get("candidates", ()), *failover.get("readReplicas", ()))
        addresses = [Address(one["host"], one.get("port", MYSQL_PORT)) for one in listed]
        return any(server == str(one) or (server, MYSQL_PORT) == (one.host, one.port) for one in addresses)


def find_cluster(kubectl: Kubectl, name: str | None) -> Cluster:
    # As the plugin's first request, it shares the terminal, where a credential plugin may ask the user to log in.
    result = subprocess.run(kubectl.command("get", "binlogclusters", "-o", "json"), stdout=subprocess.PIPE, check=False)
    if result.returncode:
        sys.exit(result.returncode)  # kubectl has printed the error
    clusters = {item["metadata"]["name"]: item for item in json.loads(result.stdout)["items"]}
    if not clusters:
        fail("there is no BinlogCluster in this namespace. `kubectl get blc -A` lists those in all namespaces")
    if name is None and len(clusters) > 1:
        fail(f"there are several BinlogClusters. Choose with -c and one of: {', '.join(clusters)}")
    if name is not None and name not in clusters:
        fail(f"there is no BinlogCluster {name} here. Expected one of: {', '.join(clusters)}")
    name = name or next(iter(clusters))
    spec = clusters[name]["spec"]
    status = clusters[name].get("status", {})
    summary = status.get("verdict") or why_no_status(kubectl, clusters[name]["metadata"]["namespace"])
    health = "".join(char if char.isprintable() else " " for char in summary)  # it may quote a server
    if not status.get("members"):
        fail(f"{name} has no pods. {health}")
    return Cluster(
        name=name,
        any_pod=f"statefulset/{name}",
        paused=spec.get("paused"),
        endpoints=spec["source"]["endpoints"],
        revision=spec["source"].get("failover", {}).get("revision"),
        selector=status["selector"],
        pods=[member["pod"] for member in status["members"]],
        leader=status.get("leader"),
        health=health,
        service=Address(
            f"{name}-replicas.{clusters[name]['metadata']['namespace']}.svc",
            spec.get("services", {}).get("replicas", {}).get("port", MYSQL_PORT),
        ),
        resource=clusters[name],
    )


def print_error(text: str) -> None:
    sys.stderr.write(f"{text}\n")


def fail(text: str) -> NoReturn:
    sys.exit(f"Error: {text}")
