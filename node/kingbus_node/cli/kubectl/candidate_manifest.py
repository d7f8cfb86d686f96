"""``candidates add --manifest``: prints the objects that add an empty server, for a cluster that is run from Git."""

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
from kingbus_node.util.suggestions import FOR_PLUGIN, suggest

_OPERATOR_OPTIONS: Final = frozenset(("server", "nodes", "defaults_file"))
"""Any other option asks for a fill that differs from the operator's."""
_LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"


def print_candidate_manifest(cluster: Cluster, jobs: LongJobs, words: Sequence[str]) -> int:
    """Print the Job that fills a server and the BinlogCluster that lists it. Raises click.ClickException."""
    typed = parse(words)
    command = typed.with_values(yes=None, reads_only=None, priority=None, manual_only=None)
    reads_only = "reads_only" in typed.values
    preferences = _preferences(typed)
    if reads_only and preferences:
        raise click.UsageError("a read replica is never promoted: leave out --priority and --manual-only")
    fill = _fill_command(cluster, command)
    server = command.servers()[0]
    source = cluster.resource["spec"]["source"]
    obstacle = _listing_obstacle(source)
    listing = _listing(cluster.resource, server, preferences, reads_only=reads_only) if obstacle is None else None
    if obstacle is None and "autoFill" in source["failover"]:
        if others := sorted(command.values.keys() - _OPERATOR_OPTIONS):
            option = command.parameters[others[0]].opts[0]
            raise click.UsageError(f"the operator fills {server}, because failover.autoFill is set: leave out {option}")
        click.echo(f"# The operator fills {server} once it is listed, so no Job is needed.")
    else:
        jobs.run(fill, Needs(job=True, client=True), prints_manifest=True)
    if obstacle is None:
        click.echo(yaml.safe_dump(listing, sort_keys=False, explicit_start=True), nl=False)
    else:
        options = ["-c", cluster.name, "-n", cluster.resource["metadata"]["namespace"]]
        if priority := preferences.get("priority"):
            options.append(f"--priority={priority}")
        if preferences.get("manualOnly"):
            options.append("--manual-only")
        add = suggest("candidates add", server, *options, *(["--reads-only"] if reads_only else []))
        click.echo(f"# This Job makes {server} a replica. A manifest cannot list it, because {obstacle}.")
        click.echo(f"# When the Job has finished, run: {FOR_PLUGIN.command(add)}")
    return 0


def _preferences(command: Command) -> Json:
    """Return the fields of the server's item in the BinlogCluster that the command sets."""
    fields: Json = {}
    if "priority" in command.values:
        fields["priority"] = int(str(command.values["priority"]))
    if "manual_only" in command.values:
        fields["manualOnly"] = bool(command.values["manual_only"])
    return fields


def _fill_command(cluster: Cluster, command: Command) -> Command:
    """Return the ``replicas add`` that fills the server. While there is no backup, it copies the source."""
    server = command.servers()[0]
    status = cluster.resource["status"]
    source = status.get("source", {}).get("endpoint")
    if str(server) == source:
        raise click.ClickException(f"{server} is the source. Name an empty server")
    fill = parse(["replicas", "add", str(server)])
    if others := [name for name in command.values if name not in fill.parameters or name == "dry_run"]:
        option = command.parameters[others[0]].opts[0]
        raise click.UsageError(
            f"--manifest can only load an empty server and add it to the BinlogCluster: leave out {option} or "
            "--manifest"
        )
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


def _listing(resource: Json, server: Address, preferences: Json, *, reads_only: bool) -> Json:
    """Return the BinlogCluster with the server listed, and without what the API server adds to it."""
    spec = copy.deepcopy(resource["spec"])
    failover = spec["source"]["failover"]
    promotable = _addresses([*spec["source"]["endpoints"], *failover.get("candidates", ())])
    if reads_only and server in promotable:
        raise click.ClickException(f"{server} is listed as a candidate. Retire it first, or leave out --reads-only")
    if server not in promotable + _addresses(failover.get("readReplicas", ())):
        servers = failover.setdefault("readReplicas" if reads_only else "candidates", [])
        servers.append({"host": server.host, "port": server.port})
    if preferences:
        listed = [*spec["source"]["endpoints"], *failover.get("candidates", ())]
        if server not in _addresses(listed):
            raise click.ClickException(f"{server} is a read replica: leave out --priority and --manual-only")
        item = listed[_addresses(listed).index(server)]
        item |= preferences
        for field, value in preferences.items():
            if not value:  # the default
                del item[field]
    if "revision" in failover and spec != resource["spec"]:
        failover["revision"] += 1
    metadata = {key: resource["metadata"].get(key) for key in ("name", "namespace", "labels")}
    annotations = resource["metadata"].get("annotations", {})
    metadata["annotations"] = {key: value for key, value in annotations.items() if key != _LAST_APPLIED}
    metadata = {key: value for key, value in metadata.items() if value}
    return {"apiVersion": resource["apiVersion"], "kind": resource["kind"], "metadata": metadata, "spec": spec}


def _addresses(servers: Sequence[Json]) -> list[Address]:
    return [Address(one["host"], one.get("port", MYSQL_PORT)) for one in servers]
