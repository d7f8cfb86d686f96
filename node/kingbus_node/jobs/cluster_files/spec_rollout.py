"""Lets the commands of ``kubectl kingbus`` work on a BinlogCluster instead of a cluster's directory.

The command gets files that say the same as the spec and its Secrets. Passwords go back to their Secrets, and all else
in one patch of the spec, the public keys too: their Secret may be another tool's. Each change raises a revision, by
which the API server refuses an outdated manifest. The spec of a Helm release is left to its values.
"""

import contextlib
import json
import re
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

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
from kingbus_node.jobs.cluster_files.helm_release import HelmRelease, changed_fields
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.jobs.cluster_files.location import ClusterDirectory
from kingbus_node.jobs.cluster_files.spec_files import SpecFiles
from kingbus_node.jobs.cluster_files.spec_mounts import MountedFiles
from kingbus_node.jobs.cluster_files.spec_secrets import Secrets
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.files import exists
from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import shell_words
from kingbus_node.util.waiting import wait_until

_SPEC_DIGEST: Final = "kingbus.io/asked"  # the annotation by which the operator says which spec a pod runs
_TIMEOUT: Final = 600.0  # some changes restart the pods, one at a time
_POLL_INTERVAL: Final = 1.0
_RELOAD_TIME: Final = 1.0  # for so long, a node goes by the users that it has read


class SpecRollout:
    """Changes a BinlogCluster, as a `Rollout` changes hosts. Methods raise OperationError, ConfigError and OSError.

    `reconnect` renews the connection to the admin API, whose pod may have restarted.
    """

    files: SpecFiles
    _client: AdminClient
    _local: ClusterFiles | None
    _observer: Observer
    _secrets: Secrets

    def __init__(self, kubectl: Kubectl, name: str, reconnect: Callable[[], None]) -> None:
        self._kubectl = kubectl
        self._name = name
        self._reconnect = reconnect
        self._checked: Document = {}

    @contextlib.contextmanager
    def read(self, server_ids: tuple[object, object] = (1, 2)) -> Iterator[SpecFiles]:
        """Read the BinlogCluster and its Secrets, and yield them as files.

        `server_ids` are those that the source and the replicas see. A job that changes nothing can do with any two.
        """
        cluster = self._kubectl.get("binlogcluster", self._name)
        self._secrets = Secrets(self._kubectl)
        with tempfile.TemporaryDirectory(prefix="kubectl-kingbus-") as links:
            self.files = SpecFiles(Path(links), cluster, self._secrets, server_ids, self._check_users)
            with contextlib.closing(self.files) as files:
                try:
                    yield files
                except OperationError as error:
                    error.problem = _with_places(error.problem, files)
                    error.args = (str(error.problem),)
                    raise

    @contextlib.contextmanager
    def open(self, directory: Path, client: AdminClient, observer: Observer) -> Iterator[SpecRollout]:
        """Begin a change. `directory` may have the cluster's manifests, which `apply` then keeps up to date."""
        serving = client.serving()
        self._client = client
        self._observer = observer
        with locked(directory), self.read((serving.source_server_id, serving.server_id)) as files:
            if files.cluster["spec"].get("paused"):
                raise OperationError(
                    f"{self._name} is paused, so no change would reach its pods",
                    Reason.CONFIGURATION,
                    advice="Set spec.paused to false",
                )
            local = ClusterFiles(directory)
            self._local = local if kubernetes.describes(local, self._name, files) else None
            try:
                yield self
            finally:
                # Keep the scripts that a job has written to turn failover off again. They have the settings that a
                # server had before, so an existing one, which has older values, is not replaced.
                for script in files.directory.glob("*.sql"):
                    if not exists(directory / script.name):
                        create_private_directory(directory)
                        write_private(directory / script.name, script.read_bytes())

    @property
    def serve_addresses(self) -> list[Address]:
        pods = (pod for pod in self._pods() if _is_ready(pod))
        return [Address(f"{pod['spec']['hostname']}.{pod['spec']['subdomain']}", MYSQL_PORT) for pod in pods]

    def clients(self) -> dict[str, AdminClient]:
        return {self._name: self._client}

    def apply(self) -> Sequence[str]:
        """Store the changes of `files` in the BinlogCluster and its Secrets, and wait until the pods have them.

        No restart is ever left to the user, because the operator does those.
        """
        files = self.files
        observer = self._observer
        spec = self.files.cluster["spec"]
        source = kubernetes.changed_source(files.cluster, files, self._secrets.values)
        parts = {"source": source, "access": files.changed_access()}
        changed = {name: part for name, part in parts.items() if part != spec.get(name, {})}
        if (release := HelmRelease.of(files.cluster)) is not None:
            self._require_in_release(release, changed)
            changed = {}
        for name in changed:
            observer.step(f"Change spec.{name} of the BinlogCluster {self._name}")
        if "access" in changed and bool(parts["access"].get("users")) != bool(spec.get("access", {}).get("users")):
            observer.note(
                "The pods restart one at a time, because spec.access.users gets its first user or loses its last."
            )
        if observer.dry_run:
            self._check_users()
            return ()
        files.write()
        if changed:
            files.cluster = self._patch(changed)
            files.store_secrets()  # now that the spec has its new users, their keys get their final names
        self._update_manifests(changed)
        self._await_pods()
        self._reconnect()
        return ()

    def _require_in_release(self, release: HelmRelease, changed: Document) -> None:
        """Stop until an upgrade has given the spec these parts. The job then continues as it does after a kill."""
        if not (fields := changed_fields(self.files.cluster["spec"], changed)):
            return
        instruction = release.set_fields(fields)
        if self._observer.dry_run:
            self._observer.note_once(f"{release}. This command will stop here, until you {instruction}.")
            return
        self.files.write()  # the spec must not get a user whose password is missing
        raise OperationError(
            f"{release}, so only an upgrade may change its spec",
            Reason.CONFIGURATION,
            advice=f"To continue, {instruction}. Then run this command again",
        )

    def _check_users(self) -> None:
        """Refuse users that the API server or the nodes would not accept, before a Secret or a server is changed."""
        access = self.files.changed_access()
        # This runs before each write, so skip users that are unchanged or have been checked.
        if access not in (self._checked, self.files.cluster["spec"].get("access", {})):
            self._patch({"access": access}, "--dry-run=server")
            self._checked = access

    def _patch(self, parts: Document, *options: str) -> Document:
        """Replace these parts of the spec, unless someone else has changed it since it was read. Return the result."""
        generation = self.files.cluster["metadata"]["generation"]
        operations = [
            {"op": "test", "path": "/metadata/generation", "value": generation},
            *({"op": "add", "path": f"/spec/{name}", "value": part} for name, part in parts.items()),
        ]
        try:
            arguments = "binlogcluster", self._name, "--type=json", "-p", json.dumps(operations), *options
            return self._kubectl.document("patch", *arguments)
        except OperationError as error:
            # The spec is unchanged, so the patch has failed for another reason.
            if self._kubectl.get("binlogcluster", self._name)["metadata"]["generation"] == generation:
                raise
            raise OperationError(
                f"{self._name} was changed meanwhile", Reason.BUSY, advice="Run this command again"
            ) from error

    def _update_manifests(self, changed: Document) -> None:
        """Copy the change into the directory's manifests. Without those, tell the user to update their own."""
        if (local := self._local) is not None:  # None if the directory lacks the manifests of this cluster
            kubernetes.copy_changes(self.files.cluster, self._secrets.known, self.files, local)
            if local.changes:
                self._observer.step(f"Write {', '.join(map(str, local.changes))}")
                local.write()
            return
        fields = {"source": "source.endpoints, source.failover and source.publicKeys", "access": "spec.access"}
        for name in changed:
            self._observer.note_once(
                f"Copy {fields[name]} from `kubectl get blc {shell_words(self._name)} -o yaml` into your "
                "manifest. Kubernetes refuses one that would undo this change."
            )
        if names := ", ".join(sorted(self._secrets.changed)):
            self._observer.note_once(f"Kubernetes now refuses a manifest with the old values of Secret {names}.")

    def _await_pods(self) -> None:
        self._observer.step("Wait until the pods have the change")
        mounted = None
        if self.files.is_tracked:  # users or passwords have changed, which the pods read from mounted Secrets
            mounted = MountedFiles(self._kubectl, self._secrets, self.files, self._observer)
        if not wait_until(
            lambda: self._is_in_effect(mounted), _TIMEOUT, _POLL_INTERVAL, self._observer.check_interrupt
        ):
            raise OperationError(
                f"the pods of {self._name} do not have the change yet: `kubectl describe blc "
                f"{shell_words(self._name)}` says why",
                Reason.CLUSTER,
                advice="Then run this command again",
            )
        if mounted:  # a node takes a moment to notice its new files
            self._observer.check_interrupt(_RELOAD_TIME)

    def _is_in_effect(self, mounted: MountedFiles | None) -> bool:
        """Return whether the operator has seen the new spec, the ready pods run it, and they have the `mounted` files.

        A pod that is down reads the new files when it starts.
        """
        status = self._kubectl.get("binlogcluster", self._name)["status"]
        if status["observedGeneration"] < self.files.cluster["metadata"]["generation"]:
            return False
        template = self._kubectl.get("statefulset", self._name)["spec"]["template"]
        pods = self._pods()
        if {_spec_digest(pod) for pod in pods if _is_ready(pod)} != {_spec_digest(template)}:
            return False
        running = {pod["metadata"]["name"]: _is_ready(pod) for pod in pods if pod["status"]["phase"] == "Running"}
        return mounted is None or mounted.are_current(running)

    def _pods(self) -> list[Document]:
        return list(self._kubectl.get("pods", f"--selector={self.files.cluster['status']['selector']}")["items"])


def _with_places(problem: Problem, files: SpecFiles) -> Problem:
    """Return a problem that names the Secret or the BinlogCluster in place of each of the temporary `files`.

    The user could not find such a file. Its path is plain text, because the loaders that name it also serve the nodes.
    """
    temporary_path = re.compile(re.escape(str(files.directory)) + r"/[-./\w]*\w")

    def with_places(text: Text) -> Message:
        parts = list(Message(text).parts)
        for index, part in enumerate(parts):
            # A command with such a path could not be run either, so it is changed too, and becomes text.
            if temporary_path.search(str(part)):
                parts[index] = temporary_path.sub(lambda path: files.describe(Path(path[0])), str(part))
        return Message(*parts)

    cause = _with_places(problem.cause, files) if isinstance(problem.cause, Problem) else with_places(problem.cause)
    return replace(problem, summary=with_places(problem.summary), cause=cause, advice=with_places(problem.advice))


def _spec_digest(pod: Document) -> object:
    return pod.get("metadata", {}).get("annotations", {}).get(_SPEC_DIGEST)


def _is_ready(pod: Document) -> bool:
    conditions = pod.get("status", {}).get("conditions", ())
    return any((one["type"], one["status"]) == ("Ready", "True") for one in conditions)


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogCluster(ClusterDirectory):
    """A cluster on Kubernetes. Its directory has what ``source prepare`` wrote, and changes go to its spec."""

    rollout: SpecRollout

    def settings(self) -> contextlib.AbstractContextManager[ClusterFiles]:
        return self.rollout.read()

    def change(
        self,
        client: AdminClient,
        observer: Observer,
        *,
        require_all: bool = True,  # noqa: ARG002
    ) -> contextlib.AbstractContextManager[SpecRollout]:
        return self.rollout.open(self.path, client, observer)  # a pod that is down gets the change when it starts
