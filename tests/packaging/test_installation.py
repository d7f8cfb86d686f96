"""Install the wheel as docs/tasks/install.md says, in temporary directories, and run the unit's command."""

import configparser
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest
from support import outputs
from support.commands import run
from support.manual.documents import blocks
from support.paths import ROOT

from kingbus_node.demo.ports import ReservedPort

PAGE = "docs/tasks/install.md"
UNIT = ROOT / "deploy/systemd/kingbus.service"


@pytest.mark.timeout(900)
@pytest.mark.long
def test_installed_wheel_runs_node_with_systemd_unit_command(tmp_path: Path) -> None:
    places = {"/opt/kingbus": f"{tmp_path}/opt", "/usr/local/bin": f"{tmp_path}/bin", "/etc/kingbus": f"{tmp_path}/etc"}

    def here(text: str) -> str:
        for directory, instead in places.items():
            text = text.replace(directory, instead)
        return text

    kept = {name: value for name, value in os.environ.items() if not name.startswith(("KINGBUS_", "PYTHON", "MAKE"))}
    environment = {**kept, "PATH": f"{tmp_path}/bin:{kept['PATH']}", "PIP_NO_COMPILE": "1"}  # halves the install time

    for name in ("bin", "etc"):
        (tmp_path / name).mkdir()
    run("make", "dist", f"DIST={tmp_path}/dist", cwd=ROOT, env=environment, timeout=None)
    (install,) = blocks(PAGE, "## Run it")
    assert {block for block in blocks("README.md", "# Kingbus") if "pip install" in block} <= {install}
    run("bash", "-euc", here(install), cwd=tmp_path / "dist", env=environment, timeout=None)
    (version,) = blocks(PAGE, "## Check the result")
    outputs.check(PAGE, "## Check the result", run("bash", "-euc", version, cwd=tmp_path, env=environment).stdout)

    unit = configparser.ConfigParser(interpolation=None)
    unit.optionxform = str  # type: ignore[assignment,method-assign]
    (tmp_path / UNIT.name).write_text(here(UNIT.read_text()))
    unit.read(tmp_path / UNIT.name)
    service = unit["Service"]
    assert (service["Type"], service["KillMode"], service["StateDirectory"]) == ("notify", "mixed", "kingbus")
    assert "ConfigurationDirectory" not in service  # which would let the node write there
    assert service["ProtectSystem"] == "full"  # /etc is read-only; with strict, a file:// archive would be too
    if shutil.which("systemd-analyze"):
        run("systemd-analyze", "verify", str(tmp_path / UNIT.name), cwd=tmp_path, env=environment)

    serve, admin, closed = ReservedPort(), ReservedPort(), ReservedPort()
    (tmp_path / "etc/users.yaml").write_text("[]")
    (tmp_path / "etc/kingbus.yaml").write_text(
        f"node: {{name: installed, data_dir: {tmp_path}/data}}\n"
        f"serve: {{listen: '127.0.0.1:{serve.number}'}}\nadmin: {{listen: '127.0.0.1:{admin.number}'}}\n"
        f"source: {{endpoints: ['127.0.0.1:{closed.number}'], user: kingbus}}\n"
    )
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")  # autobind to any free name
        name = manager.getsockname().decode().replace("\0", "@")
        manager.settimeout(120)
        command = service["ExecStart"].split()
        with subprocess.Popen(command, cwd="/", env={**environment, "NOTIFY_SOCKET": name}) as node:
            try:
                assert manager.recv(100) == b"READY=1"
                status = run(
                    "kingbus",
                    "status",
                    "-o",
                    "json",
                    "--admin",
                    f"http://127.0.0.1:{admin.number}",
                    cwd=tmp_path,
                    env=environment,
                ).stdout
                assert '"installed"' in status
                node.send_signal(signal.SIGTERM)
                assert node.wait(int(service["TimeoutStopSec"])) == 0
            finally:
                node.kill()
