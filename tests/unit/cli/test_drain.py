"""The snippets that run the shutdown hook, and what `kingbus source drain` does if the leader cannot drain."""

import configparser
import os
import re
import shlex
import shutil

import pytest
import yaml
from click.testing import CliRunner
from support.commands import run

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import NoResponseError
from kingbus_node.cli.app import main
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.jobs.changes import drain
from kingbus_node.jobs.cluster_files.layout import UNIT

LEADER = {
    "managed": True,
    "server": "db1:3306",
    "open": True,
    "protected": {"state": "protected"},
    "candidates": [{"server": "db2:3306", "able": True, "reasons": []}],
}


def printed(name):
    return CliRunner().invoke(main, ["source", "drain", "--print", name], catch_exceptions=False).stdout


def test_kubernetes_patch_holds_the_whole_hook():
    (container,) = yaml.safe_load(printed("kubernetes"))["spec"]["template"]["spec"]["containers"]
    assert container["lifecycle"]["preStop"]["exec"]["command"] == ["sh", "-c", printed("hook"), "kingbus-drain"]


def test_drop_in_runs_the_installed_hook_as_root_while_the_network_and_the_node_are_up(tmp_path):
    unit = configparser.ConfigParser(interpolation=None, delimiters="=")
    unit.optionxform = str  # systemd's keys are case-sensitive
    unit.read_string(printed("systemd"))
    assert {name: [*unit[name]] for name in unit.sections()} == {
        "Unit": ["Wants", "After"],
        "Service": ["ExecStop", "ExecStartPost"],
    }
    assert unit["Unit"]["After"].split() == ["network-online.target", UNIT]
    prefix, (*shell, hook) = unit["Service"]["ExecStop"][:2], shlex.split(unit["Service"]["ExecStop"][2:])
    assert prefix == "-+"
    assert f"cat > {hook} <<" in printed("install")

    (tmp_path / "hook").write_text(printed("hook"))  # not executable, as the manual leaves it
    (client := tmp_path / "mysql").write_text(f'#!/bin/sh\necho "$HOME" > {tmp_path}/home\ngrep VERSION\nexit 0\n')
    client.chmod(0o755)
    environment = {"PATH": os.defpath, "KINGBUS_DRAIN_CLIENT": str(client), "SERVICE_RESULT": "success", "MAINPID": "1"}
    assert run(*shell, str(tmp_path / "hook"), env=environment).stderr == ""
    assert (tmp_path / "home").read_text() == "/root\n"

    if shutil.which("systemd-analyze"):
        (tmp_path / "db.service").write_text("[Service]\nUser=mysql\nExecStart=/bin/sleep 1\n" + printed("systemd"))
        assert "db.service" not in run("systemd-analyze", "verify", str(tmp_path / "db.service")).stderr


@pytest.fixture
def invoke(monkeypatch, tmp_path):
    """Return a function that runs the command against a scripted cluster, and returns its exit code and its steps."""
    (tmp_path / "my.cnf").write_text("[client]\nuser = root\n")

    def command(primary, *options, login_error=None):
        steps = []

        def get(_client, _path):
            if primary is None:
                raise NoResponseError("no answer")
            return primary

        def send(_client, _method, path, *_):
            steps.append(path)
            if path.endswith("drain"):
                raise NoResponseError("the leader cannot reach it")
            return {"to": "db2:3306", "former": "db1:3306", "steps": []}

        class Direct:
            def __init__(self, *_):
                if login_error is not None:
                    raise Disconnected("cannot connect") from login_error

            def drain(self, seconds):
                steps.append(f"fence after {seconds:g}")

            def undo(self, *, unfence):
                steps.append("unfence" if unfence else "unmark")

        monkeypatch.setattr(AdminClient, "_get", get)
        monkeypatch.setattr(AdminClient, "_send", send)
        monkeypatch.setattr(drain, "DirectDrain", Direct)
        arguments = ["source", "drain", *options, "--defaults-file", str(tmp_path / "my.cnf")]
        return CliRunner().invoke(main, arguments, catch_exceptions=False).exit_code, steps

    return command


@pytest.mark.parametrize(
    ("primary", "options", "outcome"),
    [
        (LEADER | {"managed": False}, ["db1"], (0, ["fence after 0"])),
        (LEADER | {"managed": False}, ["db2", "--undo"], (0, ["unfence"])),
        (LEADER, ["db1"], (0, ["/v1/source/drain", "fence after 20"])),
        (None, ["db1"], (0, ["fence after 20"])),
        (None, ["db1", "--wait", "5"], (0, ["fence after 5"])),
        (None, ["db1", "--wait", "1m30s"], (0, ["fence after 90"])),
        (None, ["db1", "--wait", "2h"], (2, [])),
        (None, ["db1", "--undo"], (1, [])),
    ],
)
def test_command_does_what_the_leader_cannot(invoke, primary, options, outcome):
    assert invoke(primary, *options) == outcome


@pytest.mark.parametrize(
    ("primary", "error", "code"),
    [
        (LEADER, ConnectionRefusedError(), 0),
        (LEADER, TimeoutError(), 1),
        (None, ConnectionRefusedError(), 1),
    ],
)
def test_server_counts_as_stopped_only_if_the_leader_cannot_reach_it_either(invoke, primary, error, code):
    assert invoke(primary, "db1", login_error=error)[0] == code


def test_hook_logs_in_as_root_if_the_image_allows_an_empty_password(tmp_path):
    """A pod runs as another user, whose name the client would take."""
    client = tmp_path / "mysql"
    client.write_text(
        '#!/bin/sh\ncase "$*" in *--user=root*) ;; *) exit 1 ;; esac\ngrep -q VERSION && echo 8.4.2\nexit 0\n'
    )
    client.chmod(0o755)
    environment = {"PATH": os.defpath, "KINGBUS_DRAIN_CLIENT": str(client)}
    assert "cannot log in" in run("sh", "-c", printed("hook"), env=environment, check=False).stderr
    assert run("sh", "-c", printed("hook"), env=environment | {"MYSQL_ALLOW_EMPTY_PASSWORD": "yes"}).stderr == ""


@pytest.mark.parametrize(
    ("active", "port", "refusal"),
    [("mariadb", "3306", ""), ("none", "3306", "runs none"), ("mysql", "3307", "not 3306"), ("mysql", "", "log in")],
)
def test_installer_writes_both_files_only_for_the_named_server(tmp_path, active, port, refusal):
    """`make hosts` runs it with systemd."""
    programs = {"systemctl": f'[ "$2" = {active}.service -o $1 = daemon-reload ]', "mariadb": f"echo {port} | grep ."}
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    script = re.sub(r"(mkdir -p|sbin|cat >| sh) /", rf"\1 {tmp_path}/", printed("install"))

    done = run("sh", "-c", script, "install", "3306", env={"PATH": f"{tmp_path}:{os.defpath}"}, check=False)

    assert (done.returncode, refusal in done.stderr) == (int(bool(refusal)), True)
    written = {file.name: file.read_text() for file in tmp_path.rglob("kingbus-drain*")}
    assert written == ({} if refusal else {"kingbus-drain": printed("hook"), "kingbus-drain.conf": printed("systemd")})
