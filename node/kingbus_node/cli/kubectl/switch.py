"""``kubectl kingbus source switch``, which also changes the BinlogCluster."""

import json
import subprocess
from collections.abc import Mapping, Sequence
from typing import Final

from kingbus_node.cli.kubectl.cluster import Cluster, fail, print_error
from kingbus_node.cli.kubectl.local import run_on_pod
from kingbus_node.jobs.cluster_files.helm_release import HelmRelease
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.util.addresses import MYSQL_PORT
from kingbus_node.util.suggestions import FOR_PLUGIN, suggest

_SWITCH_FLAGS: Final = ("--force", "--accept-purged", "--reset-log")


def switch_source(kubectl: Kubectl, cluster: Cluster, words: Sequence[str]) -> int:
    """Switch the source, update ``spec.source.endpoints`` (which the operator enforces), and return the exit code.

    The spec is patched first, which checks the user's permission. The BinlogCluster is paused during the switch, and
    its spec is reverted if the switch is refused. The spec of a Helm release is never patched.
    """
    arguments = words[2:]
    endpoints = [word.rpartition(":") for word in arguments if not word.startswith("-")]
    if not all(host and port.isdigit() for host, _, port in endpoints) or not endpoints:
        fail(f"expected {FOR_PLUGIN.command(suggest('source switch', 'HOST:PORT'))}")
    if unknown := {word for word in arguments if word.startswith("-")}.difference(_SWITCH_FLAGS):
        fail(
            f"unsupported option {', '.join(unknown)}: expected {', '.join(_SWITCH_FLAGS)}. Put other settings in "
            "spec.source of the BinlogCluster"
        )

    def change(spec: Mapping[str, object]) -> int:
        patch = ["patch", "binlogcluster", cluster.name, "--type=merge", "--patch", json.dumps({"spec": spec})]
        return subprocess.run(kubectl.command(*patch), stdout=subprocess.DEVNULL, check=False).returncode

    def source(servers: object, step: int) -> dict[str, object]:
        """With a revision, the API server accepts other endpoints only together with a higher one."""
        raised = {} if cluster.revision is None else {"failover": {"revision": cluster.revision + step}}
        return {"endpoints": servers, **raised}

    named = [{"host": host.strip("[]"), "port": int(port)} for host, _, port in endpoints]
    if _are_managed(cluster, named):
        return run_on_pod(kubectl, cluster.any_pod, words, cluster.health)
    if (release := HelmRelease.of(cluster.resource)) is not None:
        source_spec = cluster.resource["spec"]["source"]
        if named == [{"host": one["host"], "port": one["port"]} for one in source_spec["endpoints"]]:
            return run_on_pod(kubectl, cluster.any_pod, words, cluster.health)
        raised = {} if cluster.revision is None else {"source.failover.revision": cluster.revision + 1}
        instruction = release.set_fields({"source.endpoints": named, **raised})
        fail(f"{release}, so nothing was changed. First {instruction}. Then run this command again")
    if code := change({"paused": True, "source": source(named, 1)}):
        return code
    after: dict[str, object] = {"paused": cluster.paused, "source": source(cluster.endpoints, 2)}
    try:
        code = run_on_pod(kubectl, cluster.any_pod, words, cluster.health)
        if code == 0:
            after = {"paused": cluster.paused}
    finally:
        if change(after):
            print_error(f"{cluster.name} is still paused. Set this in its spec: {json.dumps(after)}")
    return code


def _are_managed(cluster: Cluster, servers: Sequence[Mapping[str, object]]) -> bool:
    """Return whether failover is on and the spec lists these servers. The operator then leaves the choice among them
    to the cluster, so the spec can stay as it is in Git.
    """
    source = cluster.resource["spec"]["source"]
    failover = source.get("failover", {})
    entries = (*source["endpoints"], *failover.get("candidates", ()))
    listed = [{"host": entry["host"], "port": entry.get("port", MYSQL_PORT)} for entry in entries]
    return failover.get("mode") in ("Manual", "Automatic") and all(server in listed for server in servers)
