"""The Secrets of a BinlogCluster, read and changed with the user's kubectl."""

import base64
import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files.files import Document
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.util.problems import Problem
from kingbus_node.util.suggestions import shell_words

REVISION: Final = "kingbus.io/revision"
"""The label that counts a Secret's changes. The chart's admission policy refuses other values without a higher one."""


class SecretKey(NamedTuple):
    secret: str
    key: str

    def __str__(self) -> str:
        return f"the key {self.key} of Secret {self.secret}"

    def command(self, namespace: str) -> str:
        """Return a shell command that prints the value."""
        template = f"{{{{index .data {json.dumps(self.key)} | base64decode}}}}"
        return f"kubectl get secret {shell_words(self.secret, '-n', namespace)} -o go-template={shell_words(template)}"


class Secrets:
    """The Secrets as they were first read, with this command's changes. Methods raise OperationError."""

    def __init__(self, kubectl: Kubectl) -> None:
        self._kubectl = kubectl
        self.known: dict[str, Document] = {}
        """By name. One that does not exist is empty."""
        self.changed: set[str] = set()
        """The names of those that existed, and that `store` has changed."""

    def get(self, name: str) -> Document:
        if name not in self.known:
            self.known[name] = self._kubectl.get("secret", name, "--ignore-not-found")
        return self.known[name]

    def values(self, name: str) -> dict[str, bytes]:
        return {key: base64.b64decode(value) for key, value in self.get(name).get("data", {}).items()}

    def belongs_to(self, name: str, owner: Document) -> bool:
        references = self.get(name).get("metadata", {}).get("ownerReferences", ())
        return any(reference["uid"] == owner["metadata"]["uid"] for reference in references)

    def obstacle(self, name: str) -> Problem | None:
        """Return why a command must not change a Secret."""
        secret = self.get(name)
        if owners := secret.get("metadata", {}).get("ownerReferences"):
            owner = f"{owners[0]['kind']} {owners[0]['name']}"
            summary = f"Secret {name} belongs to {owner}, which would undo the change"
            return Problem(Reason.CONFIGURATION, summary, advice="Change it there")
        return Problem(Reason.CONFIGURATION, f"Secret {name} is immutable") if secret.get("immutable") else None

    def store(self, name: str, values: Mapping[str, bytes]) -> None:
        """Give a Secret exactly these values, and raise its `REVISION`."""
        if values != self.values(name):
            if obstacle := self.obstacle(name):
                raise OperationError(obstacle.summary, Reason.CONFIGURATION, advice=obstacle.advice)
            if self.get(name):
                self.changed.add(name)
            self._put(name, values, {"labels": {REVISION: str(revision_of(self.get(name)) + 1)}})

    def store_keys(self, name: str, values: Mapping[str, bytes | None]) -> None:
        """Change some keys of a Secret that the operator also writes. None deletes a key.

        It gets no `REVISION`, with which the admission policy would refuse the operator's changes.
        """
        data = {key: None if one is None else base64.b64encode(one).decode() for key, one in values.items()}
        self._kubectl.run("patch", "secret", name, "--type=merge", "--patch-file=/dev/stdin", body={"data": data})
        self.known.pop(name, None)

    def store_owned(self, name: str, values: Mapping[str, bytes], owner: Document) -> None:
        """Keep values in a Secret that exists only while it has any, and no longer than its `owner`."""
        if values:
            reference = {key: owner[key] for key in ("apiVersion", "kind")}
            reference |= {key: owner["metadata"][key] for key in ("name", "uid")}
            self._put(name, values, {"ownerReferences": [reference]})
        elif self.get(name):
            self._kubectl.run("delete", "secret", name, "--ignore-not-found", "--wait=false")
            self.known[name] = {}

    def _put(self, name: str, values: Mapping[str, bytes], metadata: Document) -> None:
        """Create a Secret, or patch it to have exactly these values. Refuse if it has changed since it was read."""
        old = self.get(name)
        # In a merge patch, None deletes a key.
        data = dict.fromkeys(old.get("data", ())) | {key: base64.b64encode(one).decode() for key, one in values.items()}
        if old:  # the Secret exists. With its version, the API server refuses the patch if it has changed since
            metadata = metadata | {"resourceVersion": old["metadata"]["resourceVersion"]}
        body = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata | {"name": name}, "data": data}
        arguments = ("patch", "secret", name, "--type=merge", "--patch-file=/dev/stdin") if old else ("create", "-f-")
        try:
            self.known[name] = self._kubectl.document(*arguments, body=body)
        except OperationError as error:
            # The Secret is unchanged, so kubectl has failed for another reason.
            if self._kubectl.get("secret", name, "--ignore-not-found") == old:
                raise
            raise OperationError(
                f"Secret {name} was changed meanwhile", Reason.BUSY, advice="Run this command again"
            ) from error


def revision_of(secret: Document) -> int:
    """Return a Secret's `REVISION`, or 0 if no command has changed it."""
    label = str(secret.get("metadata", {}).get("labels", {}).get(REVISION, ""))
    return int(label) if label.isdecimal() else 0
