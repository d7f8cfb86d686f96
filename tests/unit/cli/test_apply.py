"""The decisions of `kingbus config apply` that need no host."""

import os
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from support.errors import refused
from support.manual.installed import contents
from support.manual.shell import MACHINES

from kingbus_node.api.cluster import Member
from kingbus_node.cli import main
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.cluster_files.apply import ineffective, machine
from kingbus_node.jobs.cluster_files.apply.delivery import Delivery
from kingbus_node.jobs.cluster_files.apply.difference import FileDifference, HostRecord, compare, digest
from kingbus_node.jobs.cluster_files.apply.machine import Inspection, InstalledFile, Machine, MachineError, in_parallel
from kingbus_node.jobs.cluster_files.apply.nodes import check_source_stays_listed
from kingbus_node.jobs.cluster_files.apply.restarts import keeps_quorum, restart_rank, voters
from kingbus_node.jobs.cluster_files.files import ClusterFiles, write_private

SOURCE = b"source: {endpoints: [db1], user: kingbus}\n"


@pytest.mark.parametrize(
    ("here", "there", "known", "expected"),
    [
        (("new", 1), ("new", 2), ["old"], FileDifference()),
        (("new", 1), None, ["old"], FileDifference(send=["f"])),
        (("new", 1), ("old", 2), ["old"], FileDifference(send=["f"])),
        (("newest", 3), ("new", 2), ["old", "new"], FileDifference(send=["f"])),  # after a kill
        (("new", 3), ("edited", 2), ["old"], FileDifference(send=["f"], changed_there=["f"])),
        (("old", 1), ("edited", 2), ["old"], FileDifference(send=["f"], changed_there=["f"])),
        (("old", 1), ("edited", 2), None, FileDifference(send=["f"], changed_there=["f"])),
        (("new", 3), ("old", 2), None, FileDifference(send=["f"], unknown=["f"])),
        (None, ("old", 2), ["old"], FileDifference(remove=["f"])),
        (None, ("edited", 2), ["old"], FileDifference(remove=["f"], changed_there=["f"])),
        (None, ("theirs", 2), None, FileDifference()),
        (None, None, ["old"], FileDifference()),
    ],
)
def test_change_on_a_host_is_told_from_a_change_here(here, there, known, expected):
    wanted, found = ({"f": InstalledFile(*file)} if file else {} for file in (here, there))
    assert compare(wanted, found, {"f": known} if known else {}) == expected


@pytest.mark.parametrize(
    ("there", "is_lost"), [(b"a\nb\n", False), (b"a\nb\nc\n", False), (b"a\n", True), (b"a\nb\nx\n", True)]
)
def test_file_that_was_copied_to_a_host_between_two_appends_is_no_conflict(tmp_path, monkeypatch, there, is_lost):
    write_private(tmp_path / "a/kingbus.yaml", SOURCE)
    write_private(tmp_path / "a/source.pem", b"a\nb\nc\nd\n")
    HostRecord({"source.pem": [digest("source.pem", b"a\nb\n")]}).write(tmp_path / "a")
    found = Inspection("active", {"source.pem": InstalledFile(digest("source.pem", there), 0)}, None)
    monkeypatch.setattr(Machine, "inspect", lambda *_: found)
    delivery = Delivery(ClusterFiles(tmp_path), "a", Machine("a", is_local=False))
    delivery.inspect()
    assert delivery.difference.changed_there == (["source.pem"] if is_lost else [])


@pytest.mark.parametrize(
    ("systemctl", "expected"),
    [
        ("echo Job failed >&2; exit 1", r"^a: Job failed\nThe node on a did not start.*config apply --start`$"),
        ("exit 255", "may still be starting"),
        ("exec sleep 600", r"(?s)did not finish within 0.2 s.*may still be starting"),
    ],
)
def test_failed_restart_says_what_to_do_without_the_banner(tmp_path, monkeypatch, systemctl, expected):
    ssh = f'#!/bin/sh\necho Authorized use only >&2\nsystemctl() {{ {systemctl}; }}\neval "$3"\n'
    write_private(tmp_path / "ssh", ssh.encode(), 0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    if "sleep" in systemctl:
        monkeypatch.setattr(machine, "_START_TIMEOUT", 0.2)
    with pytest.raises(MachineError, match=expected):
        Machine("a", is_local=False).restart()


def test_hosts_work_at_once_but_log_in_one_at_a_time(tmp_path, monkeypatch):
    ssh = """#!/bin/sh
mkdir prompt && sleep 0.05 && rmdir prompt || exit 255
systemctl() { touch $host; until [ -e root@a -a -e root@b ]; do sleep 0.01; done; }
host=$2; eval "$3"
"""
    write_private(tmp_path / "ssh", ssh.encode(), 0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(machine, "_START_TIMEOUT", 60)
    monkeypatch.chdir(tmp_path)
    in_parallel(Machine.start, [Machine(host, is_local=False) for host in "ab"])
    assert len(list(tmp_path.glob("root@?"))) == 2


@pytest.mark.parametrize("has_record", [True, False])
def test_delivery_that_is_killed_at_any_move_is_finished_by_a_repeat(tmp_path, monkeypatch, has_record):
    fatal_move = 'mv() { [ $((moves += 1)) != "$FATAL_MOVE" ] || kill -9 $BASHPID; command mv "$@"; }\nsync() { :; }\n'
    write_private(tmp_path / "functions", (MACHINES + fatal_move).encode())
    write_private(tmp_path / "kingbus", b"#!/bin/sh\n", 0o700)  # accepts all files
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("BASH_ENV", str(tmp_path / "functions"))
    monkeypatch.setattr(os, "fsync", lambda _: None)
    new = {"kingbus.yaml": SOURCE + b"log: {level: debug}\n", "added": b"new", "changed": b"new"}
    old = {"kingbus.yaml": SOURCE, "changed": b"old", **({"removed": b"old"} if has_record else {})}

    def deliver(directory):
        delivery = Delivery(ClusterFiles(directory), "a", Machine("a", is_local=False))
        delivery.inspect()
        assert delivery.difference.changed_there == []
        delivery.stage()
        delivery.commit()
        return delivery

    for move in range(1, len(new) + 1):
        cluster, etc = tmp_path / f"{move}/cluster", tmp_path / f"{move}/a/etc"
        monkeypatch.setenv("MACHINES", str(cluster.parent))
        for directory, files in ((etc / "kingbus", old), (cluster / "a", new)):
            for name, content in files.items():
                write_private(directory / name, content)
        if has_record:
            HostRecord({name: [digest(name, content)] for name, content in old.items()}).write(cluster / "a")
        monkeypatch.setenv("FATAL_MOVE", str(move))
        with pytest.raises(MachineError):
            deliver(cluster)
        assert (etc / "kingbus/kingbus.yaml").read_bytes() == SOURCE  # it may name the others, so it moves last
        monkeypatch.setenv("FATAL_MOVE", "")

        assert deliver(cluster).record.new_settings
        installed = contents(etc / "kingbus")
        assert b"debug" in installed.pop("kingbus.yaml")
        assert installed == {"added": b"new", "changed": b"new"}
        assert not (etc / "kingbus.new").exists()
        assert has_record or (etc / "kingbus.replaced/changed").read_bytes() == b"old"


@pytest.mark.parametrize(
    ("installed", "expected"),
    [(("old", "old"), ["user"]), (("old", None), ["user"]), (("old", "kingbus"), []), ((None, None), [])],
)
def test_source_setting_is_stored_only_while_no_host_has_it(tmp_path, installed, expected):
    """A host that was down during the edit must not undo a later `source set`."""
    for host in "ab":
        write_private(tmp_path / host / "kingbus.yaml", SOURCE.replace(b"db1", b"db2"))
    files = ClusterFiles(tmp_path)
    deliveries = {host: Delivery(files, host, machine=None) for host in "ab"}
    for delivery, user in zip(deliveries.values(), installed, strict=True):
        delivery.found = Inspection("active", {}, user and SOURCE.replace(b"kingbus", user.encode()))
    ineffective.record_edits(files, deliveries)
    assert deliveries["a"].record.unstored == expected


def test_node_that_is_out_of_contact_restarts_first_and_the_leader_last():
    members = [Member(name, "", "follower", 1, connected=name != "c") for name in "abc"]
    status = SimpleNamespace(leader="a", members=members)
    assert sorted("abc", key=lambda name: restart_rank(status, name)) == ["c", "b", "a"]


def test_configuration_is_compared_by_its_settings():
    texts = (b"a: {b: x, c: 1}", b"# why\r\na:\r\n  c: 1\r\n  b: /etc/kingbus/x\r\n", b"a: {b: x, c: 2}")
    first, restyled, changed = (digest("kingbus.yaml", text) for text in texts)
    assert first == restyled != changed


@pytest.mark.parametrize(
    ("names", "absent", "expected"),
    [("a", "", True), ("ab", "", False), ("abc", "", True), ("abc", "a", True), ("abc", "b", False),
     ("abcde", "b", True), ("abcde", "bc", False), ("bcd", "bc", True)],
)  # fmt: skip
def test_restart_needs_a_majority_of_the_other_voters(names, absent, expected):
    assert keeps_quorum(set(names), "a", set(absent)) is expected


def test_joining_member_does_not_vote_yet():
    roles = {"a": ("leader", False), "b": ("witness", False), "c": ("learner", True), "d": ("learner", False)}
    members = [Member(name, "", role, 1, connected=True, joining=joins) for name, (role, joins) in roles.items()]
    status = SimpleNamespace(members=members)
    assert (voters(status), voters(status, or_joining=True)) == ({"a", "b"}, {"a", "b", "c"})


@pytest.mark.parametrize("key", ["certs/ca.key", "b/peer/tls.key"])
def test_key_of_the_ca_or_another_host_is_never_sent(tmp_path, key):
    for name in ("certs/ca.key", "a/peer/tls.key", "b/peer/tls.key"):
        write_private(tmp_path / name, f"the key {name}\n".encode())
    write_private(tmp_path / "a/kingbus.yaml", SOURCE)
    write_private(tmp_path / "a/bundle.pem", b"a certificate\n" + (tmp_path / key).read_bytes())
    with refused(Reason.CONFIGURATION, naming=[key, "bundle.pem"]):
        Delivery(ClusterFiles(tmp_path), "a", machine=None).inspect()


def test_directory_that_is_missing_or_for_kubernetes_is_refused(tmp_path):
    def refusal() -> str:
        result = CliRunner().invoke(main, ["config", "apply"], env={"KINGBUS_CLUSTER_DIR": str(tmp_path)})
        assert result.exit_code == 1
        return result.output

    assert f"{tmp_path}/kingbus.yaml does not exist" in refusal()
    write_private(tmp_path / "kingbus.yaml", SOURCE)
    write_private(tmp_path / "kubernetes/binlogcluster.yaml", b"")
    assert f"kubectl apply -f {tmp_path}/kubernetes" in refusal()


def test_edit_that_drops_the_current_source_is_refused_before_any_host_gets_it(tmp_path):
    def check(candidate):
        settings = SourceSettings(
            endpoints=["db1"], user="repl", failover={"mode": "manual", "candidates": [candidate]}
        )
        leader = SimpleNamespace(
            leader="one",
            failover="manual",
            config=SimpleNamespace(servers=["db1:3306", "db2:3306"]),
            gtid=SimpleNamespace(executed="0-1-5"),
            source=SimpleNamespace(endpoint="db2:3306"),
            archive=None,
        )
        files = SimpleNamespace(directory=tmp_path, config_of=lambda _host: SimpleNamespace(source=settings))
        check_source_stays_listed([SimpleNamespace(name="one", host="one", status=leader, files=files)])

    check("db2")
    with refused(Reason.CONFIGURATION, naming="db2:3306"):
        check("bd2")
