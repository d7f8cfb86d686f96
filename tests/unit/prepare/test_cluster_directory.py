"""The layout of a cluster's directory: edits of the shared files and of the hosts' copies, and commands' changes."""

import itertools
import json
import os
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from support.errors import refused
from support.manual.installed import contents

from kingbus_node.cli import main
from kingbus_node.config.loader import ConfigError, load, read_document
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.cluster_files import host_copy
from kingbus_node.jobs.cluster_files.files import ClusterFiles, write_private
from kingbus_node.serve.users import load_users

HOSTS = ("a", "b", "c")
SHARED = """\
# Orders
source: {endpoints: [db1:3306], user: kingbus, password_file: source.password}
admin: {token_file: token}
"""
USERS = "- {user: repl, password_file: repl.password}\n"


def write_copies(directory: Path) -> Path:
    """Write whole copies for hosts that differ, and stale files in the directory itself."""
    common = {"source.password": "new", "repl.password": "repl", "token": "token", "users.yaml": USERS}
    own = {
        "a": ("storage: {scrub: 1d}\n", {"users.yaml": USERS + "- {user: cdc, password_file: cdc}\n", "cdc": "cdc"}),
        "b": ("storage: {scrub: 2d, retention: {max_age: null}}\nlog: {level: debug}\n", {"unit.env": "X=1"}),
        "c": ("storage: {scrub: 2d}\nraft: {priority: 5}\n", {}),
    }
    for host, (settings, files) in own.items():
        text = f"{SHARED}node: {{name: {host}}}\nserve: {{tls: {{cert: tls.crt, key: tls.key}}}}\n{settings}"
        for name, content in {**common, "tls.crt": host, "tls.key": host, **files, "kingbus.yaml": text}.items():
            write_private(directory / host / name, content.encode())
    write_private(directory / "kingbus.yaml", SHARED.replace("db1", "retired").encode())
    write_private(directory / "source.password", b"stale")
    return directory


def received(directory: Path) -> dict[str, object]:
    """Return what each host would be sent, and what a node would find in the host's directory."""
    files = ClusterFiles(directory)
    found = {}
    for host in files.hosts:
        settings = load(directory / host / "kingbus.yaml", {}).model_dump_json().replace(str(directory), "")
        sent = files.contents(host)
        assert {name: (directory / host / name).read_bytes() for name in sent} == sent
        found[host] = (files.config_of(host), settings, sent)
    return found


def merge(directory: Path) -> list[str]:
    files = ClusterFiles(directory)
    foreseen = {host: (files.config_of(host), files.contents(host)) for host in files.hosts}
    files.write()
    assert {host: found[::2] for host, found in received(directory).items()} == foreseen
    return files.notes


def run(directory: Path, script: str) -> Path:
    subprocess.run(["bash", "-ec", script], cwd=directory, check=True)
    return directory


@pytest.fixture(autouse=True)
def no_fsync(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)


@pytest.fixture
def cluster(tmp_path) -> Path:
    """Three equal hosts, as `kingbus setup` leaves them."""
    common = {"source.password": "source", "repl.password": "repl", "token": "token", "users.yaml": USERS}
    for host in HOSTS:
        text = f"{SHARED}node: {{name: {host}}}\nstorage: {{scrub: 1d}}\n"
        for name, content in {**common, "kingbus.yaml": text}.items():
            write_private(tmp_path / "cluster" / host / name, content.encode())
    merge(tmp_path / "cluster")
    (tmp_path / "cluster/env").touch()
    return tmp_path / "cluster"


def scrub_days(directory: Path) -> list[str | None]:
    """Return the setting in the shared file, and in each host's."""
    documents = (read_document(directory / host / "kingbus.yaml") for host in ("", *HOSTS))
    return [document.get("storage", {}).get("scrub") for document in documents]


def texts(directory: Path, name: str) -> list[str | None]:
    paths = (directory / host / name for host in ("", *HOSTS))
    return [path.read_text() if os.path.lexists(path) else None for path in paths]


def check(directory: Path, *options: str):
    environment = {"KINGBUS_CLUSTER_DIR": str(directory)}
    return CliRunner().invoke(main, ["config", "check", "-o", "json", *options], env=environment)


def test_copies_without_a_record_count_and_no_value_is_lost(tmp_path):
    before = received(write_copies(tmp_path))

    notes = merge(tmp_path)

    assert received(tmp_path) == before
    assert scrub_days(tmp_path) == ["2d", "1d", "2d", "2d"]
    assert not (tmp_path / "tls.key").exists()
    assert (tmp_path / "kingbus.yaml").read_text().startswith("# Orders\n")
    (kept,) = (tmp_path / "replaced").iterdir()
    assert (kept / "source.password").read_text() == "stale"
    assert "retired" in (kept / "kingbus.yaml").read_text()
    assert [("source.password" in note, "source.endpoints" in note) for note in notes] == [(False, True), (True, False)]
    assert merge(tmp_path) == []


def test_hosts_need_nothing_outside_their_directories(cluster, tmp_path):
    merge(run(cluster, "sed -i s/1d/3d/ kingbus.yaml; printf new > repl.password"))
    run(cluster, "cp -r a ../alone")
    before = received(cluster)
    for path in filter(Path.is_file, cluster.iterdir()):
        path.unlink()
    assert received(cluster) == before
    shutil.rmtree(cluster)
    result = check(cluster, "--config", str(tmp_path / "alone/kingbus.yaml"))
    assert json.loads(result.stdout)["settings"]["storage"]["scrub"] == "3d"
    assert result.stderr == ""
    assert (tmp_path / "alone/repl.password").read_text() == "new"


@pytest.mark.parametrize(
    ("scripts", "expected"),
    [
        (["sed -i s/1d/2d/ ?/kingbus.yaml"], ["2d", "2d", "2d", "2d"]),
        (["sed -i s/1d/2d/ kingbus.yaml"], ["2d", "2d", "2d", "2d"]),
        (["sed -i s/1d/2d/ kingbus.yaml a/kingbus.yaml", "sed -i s/2d/3d/ kingbus.yaml"], ["3d", "3d", "3d", "3d"]),
        (["sed -i s/1d/2d/ a/kingbus.yaml", "sed -i s/1d/3d/ kingbus.yaml"], ["3d", "2d", "3d", "3d"]),
        (["sed -i s/1d/2d/ a/kingbus.yaml", "sed -i s/1d/2d/ ?/kingbus.yaml"], ["2d", "2d", "2d", "2d"]),
        (["sed -i s/1d/2d/ a/kingbus.yaml", "sed -i /scrub/d a/kingbus.yaml"], ["1d", "1d", "1d", "1d"]),
        (["sed -i s/1d/2d/ a/kingbus.yaml", "sed -i /scrub/d ?/kingbus.yaml"], [None, None, None, None]),
        (["sed -i /scrub/d a/kingbus.yaml", "sed -i s/1d/3d/ kingbus.yaml"], ["3d", None, "3d", "3d"]),
        (["sed -i /scrub/d kingbus.yaml"], [None, None, None, None]),
        (["echo 'storage: {scrub: 2d}' >> a/kingbus.yaml"], ["1d", "2d", "1d", "1d"]),
        (["echo 'storage: {scrub: 2d}' >> a/kingbus.yaml; sed -i s/1d/3d/ kingbus.yaml"], ["3d", "2d", "3d", "3d"]),
        (
            ["sed -i /scrub/d kingbus.yaml", "echo 'storage: {scrub: 2d}' | tee -a {.,a}/k*; sed -i s/2d/3d/ a/k*"],
            ["2d", "3d", "2d", "2d"],
        ),
        (["echo '{extends: shared.yaml, node: {name: a}}' > a/kingbus.yaml; sed -i s/1d/2d/ kingbus.yaml"], ["2d"] * 4),
        (["sed -i s/1d/2d/ a/kingbus.yaml; echo { > a/.apply/copied.json"], ["1d", "2d", "1d", "1d"]),
    ],
)
def test_edit_of_a_setting_is_seen_in_either_place(cluster, scripts, expected):
    for script in scripts:
        assert merge(run(cluster, script)) == []
    assert scrub_days(cluster) == expected
    assert [config.node.name for config, *_ in received(cluster).values()] == list(HOSTS)


@pytest.mark.parametrize(
    ("scripts", "expected"),
    [
        (["printf x > repl.password"], ["x", "x", "x", "x"]),
        (["for host in a b c; do printf x >> $host/repl.password; done"], ["replx"] * 4),
        (["printf x > b/repl.password", "printf y > repl.password"], ["y", "y", "x", "y"]),
        (["printf x > b/repl.password", "rm b/repl.password"], ["repl"] * 4),
        (["echo [] > users.yaml"], ["repl", None, None, None]),
        (["cp users.yaml old; echo [] | tee ?/users.yaml; rm ?/repl.password", "mv old users.yaml"], ["repl"] * 4),
    ],
)
def test_edit_of_a_file_is_seen_in_either_place(cluster, scripts, expected):
    for script in scripts:
        assert merge(run(cluster, script)) == []
    assert texts(cluster, "repl.password") == expected


def test_user_whose_file_is_deleted_on_the_hosts_does_not_return(cluster):
    merge(run(cluster, "mkdir users; echo 1 | tee users/{x,y}; echo 'serve: {users_file: users}' >> kingbus.yaml"))
    assert texts(cluster, "users/x") == ["1\n"] * 4
    merge(run(cluster, "rm ?/users/x users/y"))
    assert texts(cluster, "users/x") == texts(cluster, "users/y") == [None] * 4


def test_cli_has_the_token_that_a_script_gives_to_the_hosts(cluster):
    run(cluster, "printf other > new; for host in a b c; do cp new $host/token; done")
    assert (cluster / "token").read_text() == "other"


def test_conflict_is_refused_and_both_edits_stay(cluster):
    run(cluster, "sed -i s/1d/2d/ kingbus.yaml; sed -i s/1d/3d/ b/kingbus.yaml")
    run(cluster, "printf x > repl.password; printf y > c/repl.password")
    before = contents(cluster)
    with refused(Reason.CONFIGURATION, naming=["storage.scrub", "/b/kingbus.yaml", "/c/repl.password"]):
        ClusterFiles(cluster).write()
    for command in (["config", "apply"], ["config", "check"], ["setup", "a", "--to", str(cluster)]):
        result = CliRunner().invoke(main, command, env={"KINGBUS_CLUSTER_DIR": str(cluster)})
        assert (result.exit_code, "storage.scrub was changed both" in result.stderr) == (1, True)
    assert contents(cluster) == before

    merge(run(cluster, "sed -i s/2d/3d/ kingbus.yaml; printf repl > repl.password"))
    assert (scrub_days(cluster), texts(cluster, "repl.password")) == (["3d"] * 4, ["repl", "repl", "repl", "y"])


def test_check_without_a_file_checks_what_each_host_would_get(cluster):
    run(cluster, "sed -i s/1d/2d/ kingbus.yaml")
    before, settings = contents(cluster), json.loads(check(cluster).stdout)["settings"]
    assert (settings["storage"]["scrub"], settings["admin"]["token_file"]) == ("2d", str(cluster / "token"))
    assert contents(cluster) == before
    assert "lacks edits" in check(cluster, "--config", str(cluster / "a/kingbus.yaml")).stderr
    result = check(run(cluster, "echo '- {usr: x}' >> c/users.yaml"))
    assert (result.exit_code, f"{cluster}/c/users.yaml" in result.stderr) == (1, True)
    assert check(cluster / "missing").exit_code == 2


def start_node(monkeypatch, home: Path) -> tuple[Config, set[str]]:
    """Run `kingbus node` up to where it has read its files, and return its settings and users."""
    read = []

    def run_node(path):
        read.append((config := load(path, {}), set(load_users(config.serve.users_file)[0])))

    monkeypatch.setattr("kingbus_node.node.run", run_node)
    monkeypatch.setattr(host_copy, "_watch", lambda *_: None)
    assert CliRunner().invoke(main, ["node", "--config", str(home / "kingbus.yaml")]).exit_code == 0
    return read[0]


def test_node_that_starts_from_a_hosts_directory_gets_the_shared_edits(cluster, monkeypatch):
    run(cluster, "sed -i s/1d/2d/ kingbus.yaml; printf x > cdc; echo '- {user: cdc, password_file: cdc}' >> users.yaml")
    config, users = start_node(monkeypatch, cluster / "a")
    assert (config.storage.scrub, users, scrub_days(cluster)) == (2 * 86400, {"repl", "cdc"}, ["2d"] * 4)


@pytest.mark.parametrize(
    ("script", "home"),
    [
        ("true", "cluster/a"),
        ("echo 'no: yaml: here' >> kingbus.yaml", "cluster/a"),
        ("sed -i s/1d/2d/ kingbus.yaml; sed -i s/1d/3d/ b/kingbus.yaml", "cluster/a"),
        ("mkdir ../etc; cp -r a ../etc; sed s/1d/2d/ kingbus.yaml > ../etc/kingbus.yaml", "etc/a"),
    ],
    ids=["no edit", "invalid", "conflict", "copied elsewhere"],
)
def test_node_starts_with_its_own_files_if_it_has_nothing_to_merge(cluster, monkeypatch, script, home):
    before = contents(run(cluster, script).parent)
    assert start_node(monkeypatch, cluster.parent / home)[0].storage.scrub == 86400
    assert contents(cluster.parent) == before


def test_running_node_warns_once_of_each_shared_edit(cluster, monkeypatch, caplog):
    scripts = iter(["true", "sed -i s/1d/2d/ kingbus.yaml", "true", "echo 'no: yaml: here' >> kingbus.yaml"])
    monkeypatch.setattr(host_copy, "time", SimpleNamespace(sleep=lambda _: run(cluster, next(scripts))))
    with pytest.raises(StopIteration):
        host_copy._watch(cluster / "a/kingbus.yaml", cluster)
    lacking, invalid = caplog.messages
    assert (f"{cluster}/a lacks edits" in lacking, f"{cluster}/kingbus.yaml" in invalid) == (True, True)


@pytest.mark.parametrize("command", [["backup", "list"], ["binlogs", "search", "--table", "shop.orders"]])
def test_command_warns_of_a_hosts_outdated_configuration(cluster, command):
    run(cluster, "sed -i s/1d/2d/ kingbus.yaml")
    assert "lacks edits" in CliRunner().invoke(main, [*command, "--config", str(cluster / "a/kingbus.yaml")]).stderr


LINKS = """
for host in a b c; do
  rm -r $host/*  $host/.apply
  for file in users.yaml token *.password; do ln -s ../$file $host; done
  ln -s ../kingbus.yaml $host/shared.yaml
  printf 'extends: shared.yaml\\nnode: {name: %s}\\n' $host > $host/kingbus.yaml
done
echo 'storage: {scrub: 5d}' >> b/kingbus.yaml
"""
"""Leaves the directory as release 40b5b9f writes it."""
SHARED_EDIT = "sed -i s/1d/2d/ kingbus.yaml; printf x > repl.password\n"


def test_links_and_short_files_become_whole_copies(cluster):
    assert merge(run(cluster, LINKS + SHARED_EDIT)) == []
    assert not any(path.is_symlink() for path in cluster.rglob("*"))
    assert (scrub_days(cluster), texts(cluster, "repl.password")) == (["2d", "2d", "5d", "2d"], ["x"] * 4)


@pytest.mark.parametrize(
    ("script", "afterwards", "days", "password"),
    [
        (SHARED_EDIT, "sed -i s/2d/1d/ kingbus.yaml; printf y > repl.password", ["1d"] * 4, "y"),
        ("sed -i s/1d/2d/ ?/kingbus.yaml; printf x | tee ?/repl.password", "", ["2d"] * 4, "x"),
        ("sed -i s/1d/2d/ a/kingbus.yaml; printf x > repl.password", "", ["1d", "2d", "1d", "1d"], "x"),
        ("rm -r ?/.apply; sed -i s/1d/2d/ [ab]/kingbus.yaml", "", ["2d", "2d", "2d", "1d"], "repl"),
        (LINKS, SHARED_EDIT, ["2d", "2d", "5d", "2d"], "x"),
    ],
    ids=["shared", "all hosts", "one host", "no record", "links"],
)
@pytest.mark.long(but="shared")
def test_merge_can_be_killed_at_every_rename(cluster, tmp_path, monkeypatch, script, afterwards, days, password):
    run(cluster, script)
    replace = os.replace
    for allowed in itertools.count():
        directory, renames = shutil.copytree(cluster, tmp_path / str(allowed), symlinks=True), iter(range(allowed))
        with monkeypatch.context() as patch:
            patch.setattr(os, "replace", lambda *paths, left=renames: (next(left), replace(*paths)))
            try:
                ClusterFiles(directory).write()
                break
            except StopIteration, RuntimeError:  # the latter from within a generator
                pass
        merge(run(directory, afterwards))
        assert (scrub_days(directory), texts(directory, "repl.password")) == (days, [password] * 4)
    assert allowed > 4


@pytest.mark.parametrize("text", [None, "source: ["])
def test_first_merge_needs_no_valid_shared_file(tmp_path, text):
    before = received(write_copies(tmp_path))
    (tmp_path / "kingbus.yaml").unlink()
    if text:
        (tmp_path / "kingbus.yaml").write_text(text)
    merge(tmp_path)
    assert received(tmp_path) == before
    assert ClusterFiles(tmp_path).home == tmp_path


@pytest.mark.parametrize("has_record", [False, True])
def test_change_reaches_hosts_with_their_own_copies(tmp_path, has_record):
    write_copies(tmp_path)
    if has_record:
        merge(tmp_path)
    files = ClusterFiles(tmp_path)
    files.change_configuration(lambda document: document["storage"].update(scrub="9d"))
    files.change_yaml(files.config.serve.users_file, lambda users: users.append({"user": "x", "password_file": "x"}))
    files.add(Path("x"), b"x")
    files.set(files.config.source.password_file, b"newer")
    files.set(Path(".token.rotating-old"), b"old")
    files.set(Path("notes.txt"), b"for people")
    files.write()

    for host, (config, _, sent) in received(tmp_path).items():
        assert (config.storage.scrub, config.log.level == "debug") == (9 * 86400, host == "b")
        assert [sent[name] for name in ("x", "source.password", ".token.rotating-old")] == [b"x", b"newer", b"old"]
        assert (b"cdc" in sent["users.yaml"]) == (host == "a")
        assert "notes.txt" not in sent

    files.change_yaml(Path("users.yaml"), lambda users: users.pop())
    files.delete(Path("x"))
    files.write()
    assert not any(os.path.lexists(tmp_path / host / "x") for host in HOSTS)


def test_users_directory_and_absolute_names_are_sent(tmp_path):
    text = "source: {endpoints: [db1], user: k, password_file: /etc/kingbus/pw}\nserve: {users_file: users}\n"
    listed = "- {user: b, password_file: ../b, query_as: {user: q, password_file: ../../outside}}"
    for name, content in {
        "kingbus.yaml": text,
        "pw": "1",
        "users/a": "2",
        "users/users.yaml": listed,
        "b": "3",
    }.items():
        write_private(tmp_path / "a" / name, content.encode())
    write_private(tmp_path / "outside", b"4")
    ClusterFiles(tmp_path).write()
    files = ClusterFiles(tmp_path)
    files.add(files.config.serve.users_file / "c", b"5")
    assert files.named("a") == ["b", "pw", "users/a", "users/c", "users/users.yaml"]
    assert files.own_files("a") == []


def test_edit_of_every_copy_becomes_the_shared_file(tmp_path):
    merge(write_copies(tmp_path))
    for host in HOSTS:  # as `sed -i cluster/*/repl.password` does
        write_private(tmp_path / host / "repl.password", b"changed")
    files = ClusterFiles(tmp_path)
    assert files.read(Path("repl.password")) == files.shown(Path("repl.password")).read_bytes() == b"changed"
    merge(tmp_path)
    assert (tmp_path / "repl.password").read_text() == "changed"


@pytest.mark.parametrize(
    ("file", "line"), [("kingbus.yaml", "archive: {ulr: x}"), ("c/kingbus.yaml", "log: {level: loud}")]
)
def test_error_names_the_file_to_correct(tmp_path, file, line):
    merge(write_copies(tmp_path))
    (tmp_path / file).write_text(f"{(tmp_path / file).read_text()}{line}\n")
    with pytest.raises(ConfigError) as error:
        ClusterFiles(tmp_path)
    assert error.value.where == str(tmp_path / file)


def test_user_that_a_loop_appends_for_each_host_counts_once(tmp_path):
    merge(write_copies(tmp_path))
    for _ in "bc":  # through the links of 40b5b9f, both went into the shared file
        with (tmp_path / "users.yaml").open("a") as file:
            file.write("- {user: new, password: secret}\n")
    assert list(load_users(tmp_path / "users.yaml")[0]) == ["repl", "new"]

    files = ClusterFiles(tmp_path)
    files.change_yaml(Path("users.yaml"), lambda users: users[1].update(require_tls=True))
    files.write()
    assert load_users(tmp_path / "b/users.yaml")[0]["new"].require_tls


@pytest.mark.parametrize("value", ["kingbus.yaml", "missing.yaml", "[a]", "''", ".", "loop"])
def test_extends_refuses_a_cycle_and_what_is_no_file(tmp_path, value):
    (tmp_path / "kingbus.yaml").write_text(f"extends: {value}\n")
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(ConfigError, match=r"extends|cannot read"):
        load(tmp_path / "kingbus.yaml", {})


def test_check_says_whose_settings_it_prints_if_hosts_differ(cluster):
    assert "these are the settings" not in check(cluster).stderr
    result = check(run(cluster, "sed -i s/1d/3d/ a/kingbus.yaml"))
    assert json.loads(result.stdout)["settings"]["storage"]["scrub"] == "1d"
    assert "these are the settings of b. Some differ on a" in result.stderr


def set_up_zones(cluster, *zones):
    options = [f"--zone={zone}" for zone in zones]
    return CliRunner().invoke(main, ["setup", *HOSTS, "--to", str(cluster), *options])


def test_setup_gives_every_host_the_zones_and_names_entries_that_match_nothing(cluster):
    run(cluster, "for h in a b c; do echo \"raft: {listen: '$h:7401', insecure: true}\" >> $h/kingbus.yaml; done")
    run(cluster, "echo 'placement: {zones: {1: \"a, b\"}, hosts: {pm1.example.com: [a]}}' >> kingbus.yaml")
    result = set_up_zones(cluster, "eu.west=b,db1", "1=c", "eu.west=db9")
    assert result.exit_code == 0, result.output
    for config, _, _ in received(cluster).values():
        assert config.placement.zones == {"1": ("a", "c"), "eu.west": ("b", "db1", "db9")}
        assert config.placement.hosts == {"pm1.example.com": ("a",)}
    for output in (result.output, check(cluster).stderr):
        assert (output.count("placement lists"), "placement lists db9," in output) == (1, True)


@pytest.mark.parametrize("zones", [["east"], ["east="], ["=a"], ["east=a b"], ["east=a", "west=a"]], ids=str)
def test_setup_refuses_invalid_zones_before_it_writes(cluster, zones):
    before = contents(cluster)
    result = set_up_zones(cluster, *zones)
    assert (result.exit_code, "--zone" in result.stderr, contents(cluster)) == (2, True, before)
