"""Aliases and renamed commands and options: both names work, and a former name is not in ``--help``."""

import tempfile

import pytest
from unit.admin.fakes import FakeCommands, FakeNode
from unit.admin.servers import serving
from unit.cli.runner import run

NO_NODE = "http://127.0.0.1:1"


@pytest.mark.parametrize(
    ("command", "new", "old", "expected"),
    [
        (
            "source switch {} db:1",
            "--reset-log",
            "--begin-anew",
            ("switch", {"endpoints": ["db:1"]}, False, False, True),
        ),
        ("init {}", "--force-new-cluster", "--from-this-log", ("found again",)),
        ("source {} db:1", "rejoin", "readmit", ("readmit", "db:1")),
    ],
)
def test_both_names_send_the_same_command(command, new, old, expected):
    commands = FakeCommands()
    with serving(FakeNode(), commands=commands) as server:
        for name in (new, old):
            assert run(f"http://{server.address}", *command.format(name).split())[0] == 0
    assert commands.calls == [expected, expected]


@pytest.mark.parametrize(
    ("command", "new", "old"),
    [
        ("source switch", "--reset-log", "--begin-anew"),
        ("init", "--force-new-cluster", "--from-this-log"),
        ("restore", "--cache-dir", "--folder"),
        ("source", "rejoin", "readmit"),
    ],
)
def test_help_shows_only_the_new_name(command, new, old):
    printed = run(NO_NODE, *command.split(), "--help")[1]
    assert (new in printed, old in printed) == (True, False)


@pytest.mark.parametrize(
    ("alias", "original"),
    [
        ("failover status", "source primary"),
        ("failover promote db:1 --dry-run", "source promote db:1 --dry-run"),
        ("failover drain --print hook", "source drain --print hook"),
        ("failover rejoin db:1", "source rejoin db:1"),
    ],
)
def test_failover_alias_behaves_like_the_source_command(alias, original):
    def outcome(line):
        commands = FakeCommands()
        with serving(FakeNode(), commands=commands) as server:
            return *run(f"http://{server.address}", *line.split()), commands.calls

    expected = outcome(original)
    assert expected[0] == 0
    assert outcome(alias) == expected


@pytest.mark.parametrize("option", ["--cache-dir", "--folder"])
def test_both_names_choose_the_cache_directory_of_a_restore(option, tmp_path, monkeypatch):
    def refuse(**options):
        raise OSError(f"cannot write to {options['dir']}")

    monkeypatch.setattr(tempfile, "TemporaryDirectory", refuse)
    monkeypatch.setattr("kingbus_node.util.logging_setup.configure", lambda *_: None)
    config = tmp_path / "kingbus.yaml"
    config.write_text(f"archive: {{url: 'file://{tmp_path}/archive'}}")
    code, _, error = run(NO_NODE, "restore", "--config", str(config), option, str(tmp_path / "cache"))
    assert (code, error) == (1, f"Error: cannot write to {tmp_path}/cache\n")
