"""The systemd units for scheduled backups, on imitated hosts."""

import configparser
import json
import shutil
import sys
from pathlib import Path

import pytest
from support.commands import run
from support.manual.installed import contents, install, machine, starts

from kingbus_node.binlog.constants import Flavor

UNITS = ["kingbus-backup.service", "kingbus-backup.timer"]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("shell", [Flavor.MARIADB], ids=str, indirect=True)
@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.long)])
def test_timer_takes_one_backup_while_it_has_a_login(shell, nodes, tmp_path):
    reader, cluster = install(shell, nodes), shell.directory / "cluster"
    hosts = [machine(shell, number + 1) for number in range(nodes)]

    def installed():
        return {Path(name).name for host in hosts for name in contents(host / "etc") if "backup" in name}

    assert (sorted(path.name for path in cluster.glob("kingbus-backup.*")), installed()) == (UNITS, set())
    (cluster / UNITS[1]).unlink()  # as in the directory of an earlier release
    service = cluster / UNITS[0]
    service.write_text(service.read_text().replace("--keep 7", "--keep 1 --binlogs"))
    (cluster / "kingbus-backup.cnf").write_text("[client]\nuser=root\n")
    assert "need archive.url" in reader.type("! kingbus config check")
    (bucket := tmp_path / "bucket").mkdir()
    with (cluster / "kingbus.yaml").open("a") as file:
        file.write(f"archive: {{url: 'file://{bucket}', interval: 100ms}}\n")
    reader.type("kingbus config apply")
    assert installed() == {*UNITS, "kingbus-backup.cnf"}

    units, programs = hosts[0] / "etc/systemd/system", str(Path(sys.executable).parent)
    for name in UNITS:
        (tmp_path / name).write_text((units / name).read_text().replace("/opt/kingbus/bin", programs))
    if shutil.which("systemd-analyze"):
        assert "kingbus-backup" not in run("systemd-analyze", "verify", *(tmp_path / name for name in UNITS)).stderr
    unit = configparser.ConfigParser()
    unit.read(tmp_path / UNITS[0])

    def fire(host, **environment):
        directory = f"{host}{unit['Service']['WorkingDirectory']}"
        return run(*unit["Service"]["ExecStart"].split(), cwd=directory, env={"LANG": "C.UTF-8", **environment}).stdout

    assert "whose host takes the backup" in fire(hosts[0], KINGBUS_NODE__NAME="follower")
    assert sum("All binlogs are kept" in fire(host) for host in hosts) == 1
    assert len(json.loads(reader.type("kingbus backup list -o json"))["backups"]) == 1

    (cluster / "kingbus-backup.cnf").unlink()
    reader.type("kingbus config apply")
    assert (installed(), starts(shell)) == (set(), [2] * nodes)  # one restart, for the archive
    assert "--keep 1" in service.read_text()
    for host in hosts:
        assert [line.split()[0] for line in (host / "timers").read_text().splitlines()] == [
            "enable",
            "restart",
            "disable",
        ]
