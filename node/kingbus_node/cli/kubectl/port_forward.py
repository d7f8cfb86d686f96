"""Port-forwards for ``kubectl kingbus``: to a node's admin API, and to the servers that run in Kubernetes."""

import collections
import functools
import re
import subprocess
import threading
from collections.abc import Sequence
from typing import IO, Final

from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.util.addresses import Address, is_ip_address
lazy from kingbus_node.dbserver.errors import Disconnected

_WHILE_INPUT_IS_OPEN: Final = 'exec 3<&0; { read _ <&3; kill $$; } >/dev/null 2>&1 & exec "$@" </dev/null 3<&-'


def start_forward(command: Sequence[str]) -> subprocess.Popen[str]:
    """Start kubectl so that it ends with this process, even after SIGKILL: a server trusts its port as local."""
    shell = ["/bin/sh", "-c", _WHILE_INPUT_IS_OPEN, "sh", *command]
    return subprocess.Popen(shell, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def _stop(process: subprocess.Popen[str]) -> None:
    assert process.stdin is not None
    process.stdin.close()
    process.wait()


def forwarded_port(output: IO[str]) -> int:
    """Return the local port in the output of ``kubectl port-forward``. Raises ConnectionError with its error."""
    before = ""
    for line in output:
        if found := re.match(r"Forwarding from 127\.0\.0\.1:(\d+)", line):
            # Keep draining the output: kubectl prints a line per connection, and would block on a full pipe.
            threading.Thread(target=collections.deque, args=(output, 0), daemon=True).start()
            return int(found[1])
        before += line
    raise ConnectionError(before.strip())


class AdminForward:
    """A port-forward to the admin API of a pod, or of one that kubectl picks. Call `close` once."""

    def __init__(self, kubectl: Kubectl, pod: str) -> None:
        self._command = kubectl.command("port-forward", "--address=127.0.0.1", pod)
        self._port: int | None = None
        self._process = self._start()

    def port(self) -> int:
        """Wait for the local port, and return it. Raises ConnectionError."""
        if self._port is None:
            assert self._process.stdout is not None
            self._port = forwarded_port(self._process.stdout)
        return self._port

    def renew(self) -> None:
        """Forward the same local port again: a port-forward ends with its pod. Raises ConnectionError."""
        self.close()
        self._process = self._start()
        self._port = None
        self.port()

    def close(self) -> None:
        _stop(self._process)

    def _start(self) -> subprocess.Popen[str]:
        return start_forward([*self._command, f"{self._port or ''}:8080"])


class ServerRoutes:
    """Reaches a server by the name that pods use: POD.SERVICE or SERVICE, each with an optional namespace. Any other
    name is left as it is. Call `close` once.
    """

    def __init__(self, kubectl: Kubectl) -> None:
        self._kubectl = kubectl
        self._target = functools.cache(functools.partial(find_target, kubectl))
        self._forwards: list[subprocess.Popen[str]] = []

    def open(self, server: Address) -> Address:
        """Return the address for one connection. Raises Disconnected.

        Each gets its own port-forward, because kubectl exits when a connection is reset or the server restarts.
        """
        if not (target := self._target(server.host)):
            return server
        command = self._kubectl.command("port-forward", "--address=127.0.0.1", *target, f":{server.port}")
        process = start_forward(command)
        self._forwards = [*(one for one in self._forwards if one.poll() is None), process]
        assert process.stdout is not None
        try:
            return Address("127.0.0.1", forwarded_port(process.stdout))
        except ConnectionError as error:
            raise Disconnected(f"cannot forward a port to {target[-1]}: {error}") from error

    def close(self) -> None:
        for process in self._forwards:
            _stop(process)


def find_target(kubectl: Kubectl, host: str) -> list[str]:
    """Return kubectl's arguments for the pod or the Service of this name, or []."""
    labels = re.sub(r"\.svc(\..*)?$", "", host.lower()).split(".")
    if is_ip_address(host) or not all(re.fullmatch(r"[a-z0-9][-a-z0-9]*", label) for label in labels):
        return []
    name, *rest = labels
    if len(rest) in (1, 2):
        pod = [*(f"--namespace={namespace}" for namespace in rest[1:]), f"pod/{name}"]
        if _field(kubectl, pod, "subdomain") == rest[0]:
            return pod
    service = [*(f"--namespace={namespace}" for namespace in rest), f"service/{name}"]
    # One without a selector has no pod to forward to.
    return service if len(rest) < 2 and _field(kubectl, service, "selector") else []


def _field(kubectl: Kubectl, target: Sequence[str], name: str) -> str:
    return (kubectl.try_run("get", *target, f"--output=jsonpath={{.spec.{name}}}") or "").strip()
