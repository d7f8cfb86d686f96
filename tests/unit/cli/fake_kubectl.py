"""A fake kubectl with a real admin API behind it, for the tests of ``kubectl kingbus``."""

import json
import os
import subprocess
import sys
from pathlib import Path

from unit.admin.fakes import FakeCommands

BIN = Path(sys.executable).parent
KUBECTL = """#!/bin/sh
PATH=/usr/bin:/bin
cd $(dirname $0)
echo "$*" >> calls
case "$*" in
    *can-i*) test ! -e forbidden ;;
    *whoami*) test -e user && cat user ;;
    *"get secret orders-read-token"*) cat secret ;;
    *"get job"*) ;;
    *subdomain*) echo mysql ;;
    *port-forward*pod/mysql*) exit 1 ;;
    *"get statefulset"*) cat statefulset ;;
    *in_pod*) echo earlier ;;
    *get*) cat clusters ;;
    *exec*) cat token localhost/ca.crt ;;
    *port-forward*) echo "Forwarding from 127.0.0.1:$(cat port) -> 8080"; exec sleep 60 ;;
esac
"""
OLD, NEW = ({"endpoints": [{"host": host, "port": 3307}]} for host in ("db1", "db2"))


def cluster(name: str) -> dict[str, object]:
    pods = [{"pod": f"{name}-{number}"} for number in range(3)]
    status = {"members": pods, "leader": f"{name}-2", "selector": f"instance={name}", "verdict": "Degraded: no\x1broom"}
    return {
        "metadata": {"name": name, "namespace": "shop"},
        "spec": {"paused": False, "source": OLD},
        "status": status | {"leader": f"{name}-2"},
    }


class Kubectl:
    """A fake kubectl, in a directory that is the whole PATH. One admin server stands for all pods."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.node = directory, FakeCommands()
        (directory / "kubectl").write_text(KUBECTL)
        (directory / "kubectl").chmod(0o755)
        self.set_clusters(cluster("orders"))

    def set_clusters(self, *clusters: dict[str, object]) -> None:
        (self.directory / "clusters").write_text(json.dumps({"items": clusters}))

    def run(self, *words: str, program: str = "kubectl-kingbus") -> subprocess.CompletedProcess[str]:
        command, path = [str(BIN / program), *words], os.environ | {"PATH": str(self.directory)}
        return subprocess.run(command, env=path, capture_output=True, text=True, timeout=60, check=False)

    def calls(self) -> list[str]:
        """Return the kubectl calls since the last check."""
        calls = self.directory / "calls"
        lines = calls.read_text().splitlines() if calls.exists() else []
        calls.unlink(missing_ok=True)
        return lines

    def reached(self) -> list[str]:
        """Return the targets of port-forward calls since the last check."""
        return [call.split()[-2] for call in self.calls() if "port-forward" in call]

    def patches(self) -> list[object]:
        return [json.loads(call.partition("--patch ")[2])["spec"] for call in self.calls() if " --patch " in call]
