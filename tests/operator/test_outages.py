"""Two operator processes keep creating clusters after one is killed, and after an API server restart."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support.kube.api import Namespace, install_crd, minimal_cluster
from support.kube.binaries import ensure
from support.kube.control_plane import ControlPlane, control_plane, kubeconfig
from support.kube.deployed_operator import SYSTEM_NAMESPACE, run_operator

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import ApiError
from kingbus_operator.planning.observed import dig

_DEADLINE = 120.0


@pytest.fixture
def own_plane(tmp_path: Path) -> Iterator[ControlPlane]:
    """An API server that this test may stop."""
    binaries = ensure()
    with control_plane(binaries, tmp_path) as running:
        asyncio.run(install_crd(running.admin))
        yield running


@pytest.fixture
def operators(own_plane: ControlPlane, tmp_path: Path) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """Start two operators, as their Deployment would."""
    file = tmp_path / "kubeconfig"
    file.write_text(kubeconfig(own_plane.admin))
    running: dict[str, subprocess.Popen[bytes]] = {}
    ports: list[ReservedPort] = []
    try:
        for name in ("one", "two"):
            ports.append(ReservedPort())
            with (tmp_path / f"{name}.log").open("wb") as log:
                command = [sys.executable, "-m", "kingbus_operator.main", "run", "--image", "kingbus:1"]
                command += ["--identity", name, "--namespace", "default", "--port", str(ports[-1].number)]
                environment = {**os.environ, "KUBECONFIG": str(file)}
                running[name] = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, env=environment)
        yield running
    finally:
        for process in running.values():
            process.terminate()
        codes = {name: process.wait(60) for name, process in running.items()}
        print({name: (tmp_path / f"{name}.log").read_text()[-4000:] for name in running}, codes)


def _quietly(call: Callable[[], Json | None]) -> Json | None:
    try:
        return call()
    except ApiError:
        return None


@pytest.mark.long
def test_standby_operator_takes_over_and_survives_api_server_restart(
    own_plane: ControlPlane, operators: dict[str, subprocess.Popen[bytes]]
) -> None:
    default = Namespace(own_plane, "default")

    def holder() -> str:
        return str(dig(_quietly(lambda: default.get("Lease", "kingbus-operator")), "spec", "holderIdentity") or "")

    def is_made(name: str) -> bool:
        return _quietly(lambda: default.get("StatefulSet", name)) is not None

    wait_until(lambda: holder() in operators, _DEADLINE, "an operator to lead", interval=0.2)
    default.post(minimal_cluster("first"))
    wait_until(lambda: is_made("first"), _DEADLINE, "the first cluster", interval=0.2)

    killed = holder()
    (left,) = set(operators) - {killed}
    operators[killed].send_signal(signal.SIGKILL)
    default.post(minimal_cluster("second"))
    wait_until(lambda: is_made("second"), _DEADLINE, "the second cluster, by the other operator", interval=0.2)
    assert holder() == left

    own_plane.stop()
    own_plane.start()
    default.post(minimal_cluster("third"))
    wait_until(lambda: is_made("third"), _DEADLINE, "the third cluster, after the outage", interval=0.2)
    assert holder() == left
    assert operators[left].poll() is None, "the same process"


@pytest.mark.long
def test_operator_starts_without_api_server_and_stops_during_an_outage(own_plane: ControlPlane, tmp_path: Path) -> None:
    default = Namespace(own_plane, "default")
    asyncio.run(Namespace(own_plane, SYSTEM_NAMESPACE).create())
    own_plane.stop()
    with run_operator(own_plane.admin, tmp_path / "operator") as operator:
        wait_until(lambda: operator.status("/readyz") == 200, _DEADLINE, "the probe", found=operator.log.read_text)
        own_plane.start()
        default.post(minimal_cluster())
        wait_until(
            lambda: _quietly(lambda: default.get("StatefulSet", "orders")), _DEADLINE, "the cluster", interval=0.2
        )

        own_plane.stop()
        assert operator.status("/healthz") == 200
        operator.process.terminate()
        assert operator.process.wait(25) == 0, "within the pod's grace period"
