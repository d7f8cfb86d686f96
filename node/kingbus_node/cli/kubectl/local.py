"""Runs a command on this machine, with port-forwards to a pod's admin API and to the servers."""

import contextlib
import functools
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence

from kingbus_node.cli import main as kingbus
from kingbus_node.cli.kubectl.cluster import print_error
from kingbus_node.cli.kubectl.credentials import name_for_audit, read_credentials
from kingbus_node.cli.kubectl.port_forward import AdminForward, ServerRoutes
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import FOR_PLUGIN, suggest
lazy from kingbus_node.cli.job import LOCATION
lazy from kingbus_node.dbserver.dba.login import ROUTE
lazy from kingbus_node.jobs.cluster_files.spec_rollout import BinlogCluster, SpecRollout


def run_kingbus(words: Sequence[str]) -> int:
    """Run a ``kingbus`` command in this process, and return its exit code."""
    try:
        kingbus(words, prog_name="kubectl kingbus")
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else 0
    return 0


@contextlib.contextmanager
def server_routes(kubectl: Kubectl) -> Iterator[None]:
    """Let a command with the DBA's account reach the servers by the names that pods use."""
    with contextlib.closing(ServerRoutes(kubectl)) as routes:
        ROUTE.set(routes.open)
        yield


def run_on_pod(kubectl: Kubectl, pod: str, words: Sequence[str], health: str, edited: str | None = None) -> int:
    """Run a command against a pod, and return its exit code. Print `health` if the pod is unreachable.

    `edited`: the BinlogCluster that the command changes in the place of a cluster's directory.
    """
    os.environ["KINGBUS_USER"] = name_for_audit(kubectl)
    with contextlib.closing(AdminForward(kubectl, pod)) as forward, tempfile.NamedTemporaryFile("w") as ca_file:
        if edited is not None:
            LOCATION.set(functools.partial(BinlogCluster, rollout=SpecRollout(kubectl, edited, forward.renew)))
        try:
            credentials = read_credentials(kubectl, pod)
        except subprocess.CalledProcessError as error:
            sys.stderr.write(error.stderr)
            _print_health(health)
            return error.returncode
        try:
            ca_file.write(credentials.ca)
            ca_file.flush()
            os.environ["KINGBUS_ADMIN"] = f"https://localhost:{forward.port()}"
            os.environ["KINGBUS_ADMIN_CA_FILE"] = ca_file.name
            os.environ["KINGBUS_ADMIN_TOKEN"] = credentials.token
            os.environ.pop("KINGBUS_ADMIN_TOKEN_FILE", None)
            return run_kingbus(words)
        except ConnectionError as error:
            print_error(str(error))
            _print_health(health)
            return 1


def _print_health(health: str) -> None:
    if health:
        advice = Message("`kubectl describe blc,pod` and ", suggest("logs"), " show details.")
        print_error(f"{health}\n{advice.render(FOR_PLUGIN)}")
