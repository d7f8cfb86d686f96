"""`kubectl kingbus` commands reach the pods, and the operator does not revert their changes."""

import subprocess
import sys
from pathlib import Path

from support.manual.documents import blocks

from e2e.helpers import TIMEOUT, Sandbox, environment
from e2e.shop import Shop
from kingbus_operator.planning.observed import dig

PROGRAM = str(Path(sys.executable).with_name("kubectl-kingbus"))


def test_plugin_status_logs_verify_transfer_and_source_switch(running: Sandbox) -> None:
    def plugin(*words: str, code: int = 0) -> str:
        command = [PROGRAM, "-n", running.namespace, *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert done.returncode == code, done.stderr
        return done.stdout

    leader = running.wait_settled(3)
    assert f"{leader}, leader" in plugin("status", "--pod", "leader")
    logs = plugin("logs", "--tail=1")
    assert all(f"[pod/{pod}/kingbus]" in logs for pod in running.pod_names())
    assert plugin("verify").count("Corruptions") == 3
    plugin("leader", "transfer")
    running.wait(lambda: running.leader(3) not in (None, leader), "another leader")

    before = running.cluster()["spec"]
    plugin("source", "switch", "127.0.0.1:1", code=1)
    assert running.cluster()["spec"] == before, "a source that is refused changes nothing"

    address = environment("E2E_ADDRESS")
    plugin("source", "switch", f"{address}:3306")
    assert dig(running.cluster(), "spec", "source", "endpoints") == [{"host": address, "port": 3306}]
    running.wait_settled(3)
    assert dig(running.status(), "source", "endpoint") == f"{address}:3306", "the operator has not gone back"
    running.assert_converges()


def test_on_call_staff_can_look_but_not_command(running: Sandbox, tmp_path: Path) -> None:
    shell = Shop(running, tmp_path).shell
    role, _, search, show_token, rotate = blocks("docs/tasks/give-read-only-access.md", "## On Kubernetes")
    shell.run(role.replace("--group=on-call", "--user=on-call"))
    on_call = "kubectl kingbus --as on-call"
    purge = "binlogs purge --before 2020-01-01"
    restarts = running.restarts()

    assert "orders-2" in shell.run(f"{on_call} status")
    assert "read-only token" in shell.run(f"! {on_call} {purge} 2>&1")
    shell.run(f"kubectl kingbus {purge}")
    lines = shell.run(search.replace("kubectl kingbus", on_call)).splitlines()
    assert any("on-call" in line and "denied" in line for line in lines)
    administrator = shell.run("kubectl auth whoami -o jsonpath='{.status.userInfo.username}'").strip()
    assert any(administrator in line and "denied" not in line for line in lines)

    token = shell.run(show_token)
    shell.run(rotate)
    assert shell.run(show_token) != token
    assert "orders-2" in shell.run(f"{on_call} status")
    assert running.restarts() == restarts
