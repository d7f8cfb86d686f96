"""The commands that tests fork behave like those that users start: see `support.forking`."""

import os
import signal
import subprocess

import pytest
from support.commands import KINGBUS
from support.forking.client import through_launcher


@pytest.mark.parametrize(
    ("arguments", "code"),
    [(["--version"], 0), (["stauts"], 2), (["node", "--config", "é.yaml"], 1), (["node", "--config", "/dev/stdin"], 1)],
    ids=["success", "usage", "relative path", "standard input"],
)
def test_fork_has_the_output_and_exit_code_of_a_new_process(tmp_path, arguments, code):
    (tmp_path / "é.yaml").write_text("node: {nmae: a}")
    command, environment = [*KINGBUS, *arguments], os.environ | {"KINGBUS_SERVE__WORKERS": "many"}
    forked = through_launcher(command, environment)
    assert forked != command
    real, fork = (
        subprocess.run(one, input=b"sreve: {}", capture_output=True, cwd=tmp_path, env=environment, check=False)
        for one in (command, forked)
    )
    assert (fork.returncode, fork.stdout, fork.stderr) == (real.returncode, real.stdout, real.stderr)
    assert real.returncode == code


def test_fork_gets_the_umask_and_working_directory(tmp_path):
    command = [*KINGBUS, "certs", "127.0.0.1", "--to"]
    subprocess.run([*command, "real"], cwd=tmp_path, umask=0o077, check=True)
    subprocess.run([*through_launcher(command, os.environ), "fork"], cwd=tmp_path, umask=0o077, check=True)
    real, fork = (
        {path.name: path.stat().st_mode for path in (tmp_path / name).rglob("*")} for name in ("real", "fork")
    )
    assert real
    assert fork == real


def test_other_interpreter_settings_get_a_new_process():
    assert through_launcher(KINGBUS, os.environ | {"PYTHONPATH": "elsewhere"}) == KINGBUS


@pytest.mark.exec_nodes
def test_marker_gets_a_new_process():
    assert through_launcher(KINGBUS, os.environ) == KINGBUS


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_signal_to_the_launcher_ends_the_fork(tmp_path, number):
    os.mkfifo(fifo := tmp_path / "kingbus.yaml")
    command = through_launcher([*KINGBUS, "config", "check", "--config", fifo], os.environ)
    with subprocess.Popen(command, stdout=subprocess.PIPE) as launcher, fifo.open("w"):  # once the fork is reading it
        launcher.send_signal(number)
        launcher.communicate(timeout=60)  # until the fork has closed its output too
    assert launcher.returncode == -number
