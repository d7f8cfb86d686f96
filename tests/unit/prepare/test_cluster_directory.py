"""The layout of a cluster's directory: its conversion from whole copies, and the changes that commands make."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import pytest

from kingbus_node.config.loader import ConfigError, load, read_document
from kingbus_node.jobs.cluster_files.conversion import consolidate, separate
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
        contents = files.contents(host)
        assert {name: (directory / host / name).read_bytes() for name in contents} == contents
        found[host] = (files.config_of(host), settings, contents)
    return found


def test_conversion_leaves_one_copy_and_loses_no_value(tmp_path):
    before = received(write_copies(tmp_path))

    notes = consolidate(tmp_path)

    assert received(tmp_path) == before
    assert [path.is_symlink() for path in sorted(tmp_path.glob("?/users.yaml"))] == [False, True, True]
    assert all(path.is_symlink() for path in tmp_path.glob("?/*.password"))
    assert not (tmp_path / "tls.key").exists()
    assert (tmp_path / "kingbus.yaml").read_text().startswith("# Orders\n")
    assert read_document(tmp_path / "c/kingbus.yaml") == {
        "extends": "shared.yaml",
        "node": {"name": "c"},
        "raft": {"priority": 5},
    }
    (kept,) = (tmp_path / "replaced").iterdir()
    assert (kept / "source.password").read_text() == "stale"
    assert "retired" in (kept / "kingbus.yaml").read_text()
    assert [("source.password" in note, "source.endpoints" in note) for note in notes] == [(True, False), (False, True)]
    assert consolidate(tmp_path) == []


def test_separated_host_needs_nothing_outside_its_directory(tmp_path):
    before = received(write_copies(tmp_path))
    consolidate(tmp_path)

    separate(tmp_path)

    assert not any(path.is_symlink() for path in tmp_path.rglob("*"))
    for path in filter(Path.is_file, tmp_path.iterdir()):
        path.unlink()
    assert received(tmp_path) == before
    assert (tmp_path / "c/kingbus.yaml").read_text().startswith("# Orders\n")


@pytest.mark.parametrize("text", [None, "source: ["])
def test_conversion_needs_no_valid_shared_file(tmp_path, text):
    before = received(write_copies(tmp_path))
    (tmp_path / "kingbus.yaml").unlink()
    if text:
        (tmp_path / "kingbus.yaml").write_text(text)
    consolidate(tmp_path)
    assert received(tmp_path) == before
    assert ClusterFiles(tmp_path).home == tmp_path


def test_conversion_can_be_killed_at_every_rename(tmp_path, monkeypatch):
    before, replace = received(write_copies(tmp_path / "whole")), os.replace
    monkeypatch.setattr(os, "fsync", lambda _: None)
    for allowed in itertools.count():
        directory, renames = write_copies(tmp_path / str(allowed)), iter(range(allowed))
        with monkeypatch.context() as patch:
            patch.setattr(os, "replace", lambda *paths, left=renames: (next(left), replace(*paths)))
            try:
                consolidate(directory)
                break
            except (StopIteration, RuntimeError):  # the latter from within a generator
                pass
        killed = ClusterFiles(directory)
        assert [(killed.config_of(host), killed.contents(host)) for host in HOSTS] == [
            one[::2] for one in before.values()
        ]
        consolidate(directory)
        assert received(directory) == before
        assert len(list(directory.glob("?/shared.yaml"))) == len(HOSTS)
    assert allowed > 15


@pytest.mark.parametrize("is_converted", [False, True])
def test_change_reaches_hosts_with_their_own_copies(tmp_path, is_converted):
    write_copies(tmp_path)
    if is_converted:
        consolidate(tmp_path)
    files = ClusterFiles(tmp_path)
    files.change_configuration(lambda document: document["storage"].update(scrub="9d"))
    files.change_yaml(files.config.serve.users_file, lambda users: users.append({"user": "x", "password_file": "x"}))
    files.add(Path("x"), b"x")
    files.set(files.config.source.password_file, b"newer")
    files.set(Path(".token.rotating-old"), b"old")
    files.set(Path("notes.txt"), b"for people")
    files.write()

    for host, (config, _, contents) in received(tmp_path).items():
        assert (config.storage.scrub, config.log.level == "debug") == (9 * 86400, host == "b")
        assert [contents[name] for name in ("x", "source.password", ".token.rotating-old")] == [b"x", b"newer", b"old"]
        assert (b"cdc" in contents["users.yaml"]) == (host == "a")
        assert "notes.txt" not in contents or not is_converted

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
    consolidate(tmp_path)
    files = ClusterFiles(tmp_path)
    files.add(files.config.serve.users_file / "c", b"5")
    assert files.named("a") == ["b", "pw", "users/a", "users/c", "users/users.yaml"]
    assert files.own_files("a") == []


def test_copies_that_replace_every_link_become_the_shared_file(tmp_path):
    consolidate(write_copies(tmp_path))
    for host in HOSTS:  # as `sed -i cluster/*/repl.password` does
        write_private(tmp_path / host / "repl.password", b"changed")
    assert ClusterFiles(tmp_path).read(Path("repl.password")) == b"changed"
    consolidate(tmp_path)
    assert (tmp_path / "repl.password").read_text() == "changed"
    assert (tmp_path / "a/repl.password").is_symlink()


@pytest.mark.parametrize(
    ("file", "line"), [("kingbus.yaml", "archive: {ulr: x}"), ("c/kingbus.yaml", "log: {level: loud}")]
)
def test_error_names_the_file_to_correct(tmp_path, file, line):
    consolidate(write_copies(tmp_path))
    (tmp_path / file).write_text(f"{(tmp_path / file).read_text()}{line}\n")
    with pytest.raises(ConfigError) as error:
        ClusterFiles(tmp_path)
    assert error.value.where == str(tmp_path / file)


def test_user_that_a_loop_appends_for_each_host_counts_once(tmp_path):
    consolidate(write_copies(tmp_path))
    for host in "bc":
        with (tmp_path / host / "users.yaml").open("a") as file:
            file.write("- {user: new, password: secret}\n")
    assert list(load_users(tmp_path / "b/users.yaml")[0]) == ["repl", "new"]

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
