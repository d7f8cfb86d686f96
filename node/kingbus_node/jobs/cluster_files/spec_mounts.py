"""Tells whether the pods' files have what the Secrets have, which a kubelet brings about up to a minute later."""

import hashlib
import json
import time
from collections.abc import Mapping, Sequence
from typing import Final

import yaml

from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files.files import USERS, Document
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.jobs.cluster_files.kubernetes import USERS_DIRECTORY, users_secret
from kingbus_node.jobs.cluster_files.spec_files import SpecFiles
from kingbus_node.jobs.cluster_files.spec_secrets import Secrets
from kingbus_node.util.read_token import READ_TOKEN

_LIST: Final = f"{USERS_DIRECTORY}/{USERS}"
_REPORT: Final = f"""
import hashlib, json, os, pathlib, sys
os.chdir("/etc/kingbus")
patterns = "source/password", "source-admin/password", "users/*", "users/.query-as/*", *sys.argv[1:]
paths = [path for pattern in patterns for path in pathlib.Path().glob(pattern)]
files = {{str(path): path.read_bytes() for path in paths if path.is_file()}}
digests = {{name: hashlib.sha256(content).hexdigest() for name, content in files.items()}}
print(json.dumps([digests, files.get("{_LIST}", b"").decode(errors="replace")]))
"""
"""Prints the digests of a pod's password files, and its list of users. Its arguments are further patterns."""


class MountedFiles:
    """The files that the operator mounts for `files`, once those are stored. Methods raise OperationError."""

    def __init__(self, kubectl: Kubectl, secrets: Secrets, files: SpecFiles, observer: Observer) -> None:
        self._kubectl = kubectl
        self._observer = observer
        self._cluster = files.cluster
        access = files.cluster["spec"].get("access", {})
        passwords = secrets.values(users_secret(files.cluster)) if "usersSecretRef" in access else {}
        # The content that each file must have, by its path in a pod. None is a file that must not exist.
        contents: dict[str, bytes | None] = {f"{USERS_DIRECTORY}/{key}": value for key, value in passwords.items()}
        contents |= _account_passwords(files)
        contents |= _query_passwords(access, secrets)
        self._read_token = None
        # The read-only token counts only if the job has asked for it, and may change it.
        if files.read_token is not None and not files.read_token.obstacle:
            self._read_token = files.read_token
            contents |= {f"admin/{name}": value for name, value in files.read_token.values.items()}
        self._digests = {name: _digest(content) for name, content in contents.items() if content is not None}
        # The operator lists the spec's users for the pods, unless the users' Secret has a list of its own.
        self._has_list = bool(access.get("users")) and USERS not in passwords
        self._keys = files.password_keys()

    def are_current(self, pods: Mapping[str, bool]) -> bool:
        """Return whether the running pods have the files, and hurry the others. `pods`: whether each is ready."""
        wanted = dict(self._digests)
        if self._has_list:  # the operator writes that list into its admin Secret, so read it anew each time
            listed = Secrets(self._kubectl).values(f"{self._cluster['metadata']['name']}-admin").get(USERS, b"")
            wanted[_LIST] = _digest(listed)
        late = [pod for pod, is_ready in pods.items() if not self._has(pod, wanted, is_ready=is_ready)]
        if late:
            self._hurry(late)
            return False
        return self._read_token is None or self._read_token.is_copied(Secrets(self._kubectl))

    def _hurry(self, pods: Sequence[str]) -> None:
        """Annotate the pods, because a kubelet refreshes a pod's files at once when the pod changes."""
        try:
            self._kubectl.run("annotate", "pods", *pods, "--overwrite", f"kingbus.io/refreshed={time.time():.3f}")
        except OperationError:
            self._observer.note_once("This can take a minute. With permission to patch pods, it takes seconds.")

    def _has(self, pod: str, wanted: Mapping[str, str], *, is_ready: bool) -> bool:
        """Return whether a pod has exactly the `wanted` digests, and a list that names each user's current key."""
        patterns = [] if self._read_token is None else [f"admin/*{READ_TOKEN}*"]
        try:
            output = self._kubectl.run("exec", pod, "--container=kingbus", "--", "python", "-ISc", _REPORT, *patterns)
        except OperationError:
            # If the pod is not ready either, its node is not running, and will read the new files when it starts. A
            # ready pod is asked again.
            return not is_ready
        digests, listed = json.loads(output)
        if digests != wanted:
            return False
        # The operator may not have seen a new key yet.
        named = {entry["user"]: entry["password_file"] for entry in yaml.safe_load(listed)} if self._has_list else {}
        return self._keys.items() <= named.items()


def _account_passwords(files: SpecFiles) -> dict[str, bytes | None]:
    """Return the passwords of the nodes' accounts on the servers, by their path in a pod."""
    source = files.config.source
    named = {"source/password": source.password_file, "source-admin/password": source.failover.admin_password_file}
    return {name: files.read(file) for name, file in named.items() if file}


def _query_passwords(access: Document, secrets: Secrets) -> dict[str, bytes | None]:
    """Return the passwords of the users' accounts that are outside the users' Secret, by their path in a pod."""
    passwords = {}
    for user in access.get("users", ()):
        if "queryAs" not in user:
            continue
        reference = user["queryAs"]["passwordSecretRef"]
        if reference["name"] != access["usersSecretRef"]["name"]:
            value = secrets.values(reference["name"]).get(reference.get("key", "password"))
            passwords[f"{USERS_DIRECTORY}/.query-as/{user['name']}"] = value
    return passwords


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
