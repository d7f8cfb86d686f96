"""`kingbus config apply` on nodes with imitated hosts, and on nodes that read the cluster's directory."""

import json
import re
from pathlib import Path

import pytest
from support.manual.installed import contents, install, machine, starts, trial
from support.manual.reader import Reader
from support.manual.shell import Shell

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import connect
from kingbus_node.jobs.cluster_files.files import locked

pytestmark = pytest.mark.parametrize("shell", [Flavor.MARIADB], ids=str, indirect=True)


def apply(reader: Reader, options: str = "", status: int = 0) -> str:
    return reader.type(f"cd /; status=0; kingbus config apply {options} || status=$?; [ $status = {status} ]")


def append(path: Path, text: str) -> None:
    path.write_text(path.read_text() + text)


@pytest.mark.timeout(600)
@pytest.mark.long
def test_one_edit_reaches_three_hosts_and_restarts_only_if_it_must(shell: Shell) -> None:
    reader, cluster = install(shell, nodes=3), shell.directory / "cluster"
    shared, etc = cluster / "kingbus.yaml", [machine(shell, number) / "etc" for number in (1, 2, 3)]
    users, settings = (cluster / "users.yaml").read_text(), shared.read_text()
    for files in map(contents, etc):
        assert b"extends" not in files["kingbus/kingbus.yaml"]
        assert sum(b"PRIVATE KEY" in content for content in files.values()) == 2

    # What the hosts refuse, or what was changed there, changes nothing.
    before = list(map(contents, etc))
    append(cluster / "users.yaml", "- {user: cdc, password_file: cdc.password}\n")
    assert "cdc.password: cannot be read" in apply(reader, status=1)
    assert list(map(contents, etc)) == before
    (cluster / "cdc.password").write_text("for-cdc")
    append(etc[1] / "kingbus/users.yaml", "- {user: local, password: secret}\n")
    assert f"{shell.network}2 has other files than were installed from here: users.yaml" in apply(reader, status=1)
    assert contents(etc[0]) == before[0]

    # Users, live keys and keys that the cluster stores need no restart.
    shared.write_text(settings.replace("\nsource:\n", "\nsource:\n  retry: {max: 7s}\n") + "log: {level: debug}\n")
    assert "source.retry in the cluster" in apply(reader, "--overwrite")
    assert b"local" in (etc[1] / "kingbus.replaced/users.yaml").read_bytes()
    for number in (1, 2, 3):
        connect(3306, host=f"{shell.network}{number}", user="cdc", password="for-cdc").close()
    assert (starts(shell), shell.status()["overruled"]) == ([1, 1, 1], [])

    # With a host down, the others get the files, but none restarts. A repeat finishes the job.
    (cluster / "users.yaml").write_text(users)
    shared.write_text(shared.read_text().replace("max: 7s", "max: 8s") + "storage: {scrub: 3d}\n")
    assert "has a change of storage.scrub" in reader.type("! kingbus users add other")  # which must not restart nodes
    reader.type("ssh -n root@node-3.example systemctl stop kingbus")
    (machine(shell, 3) / "down").touch()
    refused = apply(reader, status=1)
    assert "would lose its quorum" in refused
    assert "No route to host" in refused
    assert starts(shell) == [1, 1, 1]
    assert [(one / "kingbus/cdc.password").exists() for one in etc] == [False, False, True]
    rotated = reader.type("kingbus passwords rotate repl --force --discard-old")
    assert f"{shell.network}1 still needs a restart for storage.scrub" in rotated
    assert rotated.count("Change source.retry in the cluster") == 1  # the refused restart had left it
    reader.type("rm -r machines/node-3/{down,data,etc}")  # a new machine
    output = apply(reader, "--start")  # the first node leads, so it must not be the first to restart
    assert re.findall(r"^(Start|Restart|Transfer) ", output, re.MULTILINE)[:2] == ["Start", "Restart"], output
    assert starts(shell) == [2, 2, 2]

    # A script for release ba3d801 edits the hosts' files, and runs update.sh.
    reader.type("""
for host in node-1.example node-2.example node-3.example; do
  sed -i 's/level: debug/level: warning/' cluster/$host/kingbus.yaml
  echo '- {user: old, password: script}' >> cluster/$host/users.yaml
done
kingbus setup node-1.example node-2.example node-3.example
cluster/update.sh
""")
    for number, one in enumerate(etc, 1):
        assert "level: warning" in (one / "kingbus/kingbus.yaml").read_text()
        connect(3306, host=f"{shell.network}{number}", user="old", password="script").close()
    shared.write_text(shared.read_text().replace("level: warning", "level: info"))
    result = json.loads(apply(reader, "--dry-run -o json 2>/dev/null"))
    assert [node["sent"] for node in result["nodes"]] == [["kingbus.yaml"]] * 3


def test_node_that_reads_the_directory_needs_no_ssh(shell: Shell) -> None:
    reader, cluster = trial(shell), shell.directory / "cluster"
    (cluster / "cdc.password").write_text("for-cdc")
    append(cluster / "users.yaml", "- {user: cdc, password_file: cdc.password}\n")
    append(cluster / "kingbus.yaml", "storage: {scrub: 3d}\n")
    with locked(cluster):
        assert "another kingbus command" in apply(reader, status=1)

    assert f"whether you must restart {shell.network}1." in apply(reader, "--dry-run")
    assert f"Restart {shell.network}1 for storage.scrub." in apply(reader, status=3)
    connect(3306, host=f"{shell.network}1", user="cdc", password="for-cdc").close()
    assert not (shell.directory / "machines").exists()

    reader.type("kingbus source prepare db1:3306 --user other --to other")
    assert f"reads {cluster}/" in apply(reader, f"--to {shell.directory}/other", status=1)
    reader.type("kingbus setup node-2.example --to other")
    assert "belongs to another cluster" in apply(reader, f"--to {shell.directory}/other", status=1)
