"""Lets ``kubectl kingbus candidates`` work on a BinlogCluster instead of a cluster's directory.

The command gets temporary files that say the same as the spec and its Secrets. Its changes go back in one patch, the
public keys too: the Secrets may be another tool's, and the API server could not refuse an outdated one.
"""

from __future__ import annotations

import base64
import contextlib
import json
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from kingbus_node.api.client import AdminClient
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files import kubernetes
from kingbus_node.jobs.cluster_files.files import (
    ClusterFiles,
    Document,
    create_private_directory,
    locked,
    write_private,
)
from kingbus_node.jobs.cluster_files.location import ClusterDirectory
from kingbus_node.util.waiting import wait_until

_SPEC_DIGEST: Final = "kingbus.io/asked"  # the annotation by which the operator says which spec a pod runs
_TIMEOUT: Final = 600.0  # pods of an earlier release restart one at a time
_POLL_INTERVAL: Final = 1.0


class SpecRollout:
    """A BinlogCluster in the place of a `Rollout`. Methods raise OperationError, ConfigError and OSError.

    `reconnect` renews the connection to the admin API, whose pod may have restarted.
    """

    files: ClusterFiles
    old_nodes = serve_addresses = ()  # the operator upgrades the pods, whose addresses work only within Kubernetes
    _client: AdminClient
    _cluster: Document
    _local: ClusterFiles
    _observer: Observer

    def __init__(self, kubectl: Sequence[str], name: str, reconnect: Callable[[], None]) -> None:
        self._kubectl, self._name, self._reconnect = kubectl, name, reconnect

    @contextlib.contextmanager
    def open(self, directory: Path, client: AdminClient, observer: Observer) -> Iterator[SpecRollout]:
        """Read the BinlogCluster. `directory` may have its manifests, which `apply` then keeps up to date."""
        self._cluster, self._client, self._observer = self._get("binlogcluster", self._name), client, observer
        spec, serving = self._cluster["spec"], client.serving()
        if spec.get("paused"):
            raise OperationError(f"{self._name} is paused, so no change would reach its pods. Set spec.paused to false")
        if spec["source"].get("failover", {}).get("mode") in (None, "Off"):
            raise OperationError(
                f"{self._name} has no failover, and so no candidates. To turn it on, run `kubectl kingbus source "
                f"prepare SOURCE --candidate HOST:PORT -c {self._name}`, and then the commands that it prints"
            )
        server_ids = serving.source_server_id, serving.server_id
        with locked(directory), tempfile.TemporaryDirectory(prefix="kubectl-kingbus-") as scratch:
            for name, content in kubernetes.files_of(spec, self._secret, server_ids).items():
                write_private(Path(scratch, name), content)
            self.files, self._local = ClusterFiles(Path(scratch)), ClusterFiles(directory)
            try:
                yield self
            finally:  # a script that turns failover off has the settings that a server had before
                for script in Path(scratch).glob("*.sql"):
                    if not (directory / script.name).exists():
                        create_private_directory(directory)
                        write_private(directory / script.name, script.read_bytes())

    def clients(self) -> dict[str, AdminClient]:
        return {self._name: self._client}

    def apply(self) -> None:
        """Store the changes of `files` in the BinlogCluster, and wait until every ready pod has them."""
        source = kubernetes.changed_source(self._cluster["spec"]["source"], self.files, self._secret)
        local = self._local
        has_manifests = kubernetes.copy_source(source, self._name, self.files, local)
        if source != self._cluster["spec"]["source"]:
            self._observer.step(f"Change spec.source of the BinlogCluster {self._name}")
            if not self._observer.dry_run:
                self._patch(source)
            if not has_manifests:
                self._observer.note(
                    "Copy source.endpoints, source.failover and source.publicKeys from `kubectl get blc "
                    f"{self._name} -o yaml` into your manifest. Kubernetes refuses one that would undo this change."
                )
        if local.changes:
            self._observer.step(f"Write {', '.join(map(str, local.changes))}")
        if not self._observer.dry_run:
            if local.changes:
                local.write()
            self._await_pods()
            self._reconnect()

    def _patch(self, source: Document) -> None:
        generation = self._cluster["metadata"]["generation"]
        operations = [
            {"op": "test", "path": "/metadata/generation", "value": generation},
            {"op": "replace", "path": "/spec/source", "value": source},
        ]
        try:
            self._cluster = self._run("patch", "binlogcluster", self._name, "--type=json", "-p", json.dumps(operations))
        except OperationError as error:
            if self._get("binlogcluster", self._name)["metadata"]["generation"] == generation:
                raise
            raise OperationError(f"{self._name} was changed meanwhile. Run this command again", Reason.BUSY) from error

    def _await_pods(self) -> None:
        self._observer.step("Wait until the pods have the change")
        if not wait_until(self._is_in_effect, _TIMEOUT, _POLL_INTERVAL, self._observer.check_interrupt):
            raise OperationError(
                f"the pods of {self._name} do not have the change yet: `kubectl describe blc {self._name}` says "
                "why. Then run this command again"
            )

    def _is_in_effect(self) -> bool:
        """A pod that is down reads the new file when it starts."""
        status = self._get("binlogcluster", self._name)["status"]
        if status["observedGeneration"] < self._cluster["metadata"]["generation"]:
            return False
        template = self._get("statefulset", self._name)["spec"]["template"]
        pods = self._get("pods", f"--selector={status['selector']}")["items"]
        return {_spec_digest(pod) for pod in pods if _is_ready(pod)} == {_spec_digest(template)}

    def _secret(self, name: str) -> dict[str, bytes]:
        """Return a Secret's values, or none if it does not exist."""
        data = self._get("secret", name, "--ignore-not-found").get("data", {})
        return {key: base64.b64decode(value) for key, value in data.items()}

    def _get(self, *arguments: str) -> Document:
        return self._run("get", *arguments)

    def _run(self, *arguments: str) -> dict[str, Any]:
        done = subprocess.run([*self._kubectl, *arguments, "-o", "json"], capture_output=True, text=True, check=False)
        if done.returncode:
            raise OperationError(f"kubectl {' '.join(arguments[:3])}: {done.stderr.strip()}")
        return dict(json.loads(done.stdout or "{}"))


def _spec_digest(pod: Document) -> object:
    return pod.get("metadata", {}).get("annotations", {}).get(_SPEC_DIGEST)


def _is_ready(pod: Document) -> bool:
    conditions = pod.get("status", {}).get("conditions", ())
    return any((one["type"], one["status"]) == ("Ready", "True") for one in conditions)


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogCluster(ClusterDirectory):
    """A cluster on Kubernetes. Its directory has what ``source prepare`` wrote, and changes go to its spec."""

    rollout: SpecRollout

    def change(
        self,
        client: AdminClient,
        observer: Observer,
        *,
        require_all: bool = True,  # noqa: ARG002
    ) -> contextlib.AbstractContextManager[SpecRollout]:
        return self.rollout.open(self.path, client, observer)  # a pod that is down gets the change when it starts
