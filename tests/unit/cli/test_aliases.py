"""The commands that have two names."""

import tempfile

import pytest
from unit.admin.fakes import FakeCommands, FakeNode
from unit.admin.servers import serving
from unit.cli.runner import run

NO_NODE = "http://127.0.0.1:1"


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


def test_option_chooses_the_cache_directory_of_a_restore(tmp_path, monkeypatch):
    def refuse(**options):
        raise OSError(f"cannot write to {options['dir']}")

    monkeypatch.setattr(tempfile, "TemporaryDirectory", refuse)
    monkeypatch.setattr("kingbus_node.util.logging_setup.configure", lambda *_: None)
    config = tmp_path / "kingbus.yaml"
    config.write_text(f"archive: {{url: 'file://{tmp_path}/archive'}}")
    code, _, error = run(NO_NODE, "restore", "--config", str(config), "--cache-dir", str(tmp_path / "cache"))
    assert (code, error) == (1, f"Error: cannot write to {tmp_path}/cache\n")
