"""``candidates add --manifest``: prints the objects that add an empty server, for a cluster that is run from Git."""

from __future__ import annotations

import copy
from collections.abc import Sequence
from typing import Final

import click
import yaml

from kingbus_node.cli.kubectl.arguments import Command, parse
from kingbus_node.cli.kubectl.cluster import Cluster
from kingbus_node.cli.kubectl.commands import Needs
from kingbus_node.cli.kubectl.long_jobs import LongJobs
from kingbus_node.cli.kubectl.manifest import Json
from kingbus_node.util.addresses import MYSQL_PORT, Address

_OPERATOR_OPTIONS: Final = frozenset(("server", "nodes", "defaults_file"))
"""Any other option asks for a fill that differs from the operator's."""
_LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"


def print_candidate_manifest(cluster: Cluster, jobs: LongJobs, words: Sequence[str]) -> int:
    """Print the Job that fills a server and the BinlogCluster that lists it. Raises click.ClickException."""
    command = parse(words).with_values(yes=None)
    fill, server, source = _fill_command(cluster, command), command.servers()[0], cluster.resource["spec"]["source"]
    obstacle = _listing_obstacle(source)
    if obstacle is None and "autoFill" in source["failover"]:
        if others := sorted(command.values.keys() - _OPERATOR_OPTIONS):
            option = command.parameters[others[0]].opts[0]
            raise click.UsageError(f"the operator fills {server}, because failover.autoFill is set: leave out {option}")
        click.echo(f"# The operator fills {server} once it is listed, so no Job is needed.")
    else:
        jobs.run(fill, Needs(job=True, client=True), prints_manifest=True)
    if obstacle is None:
        click.echo(yaml.safe_dump(_listing(cluster.resource, server), sort_keys=False, explicit_start=True), nl=False)
    else:
        place = f"-c {cluster.name} -n {cluster.resource['metadata']['namespace']}"
        click.echo(f"# This Job makes {server} a replica. A manifest cannot make it a candidate, because {obstacle}.")
        click.echo(f"# When the Job has finished, run: kubectl kingbus candidates add {server} {place}")
    return 0


def _fill_command(cluster: Cluster, command: Command) -> Command:
    """Return the ``replicas add`` that fills the server. While there is no backup, it copies the source."""
    server, status = command.servers()[0], cluster.resource["status"]
    source = status.get("source", {}).get("endpoint")
    if str(server) == source:
        raise click.ClickException(f"{server} is the source. Name an empty server")
    fill = parse(["replicas", "add", str(server)])
    if others := [name for name in command.values if name not in fill.parameters or name == "dry_run"]:
        option = command.parameters[others[0]].opts[0]
        raise click.UsageError(f"a manifest only fills and lists an empty server: leave out {option} or --manifest")
    fill = fill.with_values(**command.values)
    if "lastBackup" in status or fill.values.keys() & {"donor", "backup", "archive", "gtid_position"}:
        return fill
    if source is None:
        raise click.ClickException(f"{cluster.name} reports neither a backup nor a source to copy. {cluster.health}")
    return fill.with_values(donor=source)


def _listing_obstacle(source: Json) -> str | None:
    """Return why listing a new server is not enough for the nodes to manage it."""
    if source.get("failover", {}).get("mode", "Off") == "Off":
        return "failover is off"
    if not source.get("getPublicKey") and source.get("tls", {}).get("mode") != "VerifyIdentity":
        return "the nodes may need its public key"
    return None


def _listing(resource: Json, server: Address) -> Json:
    """Return the BinlogCluster with the server listed, and without what the API server adds to it."""
    spec = copy.deepcopy(resource["spec"])
    failover = spec["source"]["failover"]
    listed = (*spec["source"]["endpoints"], *failover.setdefault("candidates", []))
    if server not in [Address(one["host"], one.get("port", MYSQL_PORT)) for one in listed]:
        failover["candidates"].append({"host": server.host, "port": server.port})
        if "revision" in failover:
            failover["revision"] += 1
    metadata = {key: resource["metadata"].get(key) for key in ("name", "namespace", "labels")}
    annotations = resource["metadata"].get("annotations", {})
    metadata["annotations"] = {key: value for key, value in annotations.items() if key != _LAST_APPLIED}
    metadata = {key: value for key, value in metadata.items() if value}
    return {"apiVersion": resource["apiVersion"], "kind": resource["kind"], "metadata": metadata, "spec": spec}
