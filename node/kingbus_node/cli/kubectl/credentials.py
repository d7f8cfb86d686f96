"""The token and the name with which the plugin's user reaches a node's admin API."""

import base64
import json
import os
import subprocess
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.jobs.cluster_files.kubectl import Kubectl, KubectlError
from kingbus_node.util.read_token import read_token_secret

_PRINT: Final = 'cat "$KINGBUS_ADMIN_TOKEN_FILE" "$KINGBUS_ADMIN_CA_FILE"'
"""A shell command that prints the admin token and the CA certificate in a pod."""


@dataclass(frozen=True, slots=True)
class Credentials:
    token: str = field(repr=False)
    ca: str  # in PEM


def read_credentials(kubectl: Kubectl, pod: str) -> Credentials:
    """Return the admin token, or else the read-only token if the user may not run commands in pods.

    `pod` is a pod's name or ``statefulset/NAME``. Raises CalledProcessError with the failure of ``kubectl exec``.
    """
    command = kubectl.command("exec", pod, "--container=kingbus", "--", "sh", "-c", _PRINT)
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode and (read_only := _read_only(kubectl, pod)) is not None:
        return read_only
    result.check_returncode()
    token, begin, certificates = result.stdout.partition("-----BEGIN")
    return Credentials(token.strip(), begin + certificates)


def _read_only(kubectl: Kubectl, pod: str) -> Credentials | None:
    if kubectl.try_run("auth", "can-i", "create", "pods", "--subresource=exec") is not None:
        return None  # the pod is at fault
    kind, _, name = pod.rpartition("/")
    cluster = name if kind == "statefulset" else name.rpartition("-")[0]
    try:
        data = kubectl.get("secret", read_token_secret(cluster))["data"]
        return Credentials(base64.b64decode(data["token"]).decode(), base64.b64decode(data["ca.crt"]).decode())
    except KubectlError, KeyError:
        return None


def kubernetes_user(kubectl: Kubectl) -> str:
    """Return the user's name in Kubernetes, or "" if the API server does not tell it."""
    # This may be the first request, so it shares the terminal, where a credential plugin may ask the user to log in.
    result = subprocess.run(kubectl.command("auth", "whoami", "-o", "json"), stdout=subprocess.PIPE, check=False)
    return "" if result.returncode else str(json.loads(result.stdout)["status"]["userInfo"]["username"])


def name_for_audit(kubectl: Kubectl) -> str:
    """Return the value of ``KINGBUS_USER`` for a command, wherever it runs. The user's own value comes first."""
    user = kubernetes_user(kubectl)
    return os.environ.get("KINGBUS_USER") or user
