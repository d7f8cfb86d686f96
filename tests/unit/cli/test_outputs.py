"""Command output on a terminal and in a pipe, compared with golden files."""

import json
import re
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from support import golden
from unit.admin.fakes import DISCONNECTED, PROMOTED, REPLICA, STATUS, FakeCommands, FakeNode
from unit.admin.servers import serving
from unit.cli.runner import run

from kingbus_node.api.binlogs import BinlogPosition
from kingbus_node.api.cluster import CopyProgress, Member
from kingbus_node.api.replicas import Replica
from kingbus_node.cli import main
from kingbus_node.cli.binlogs import commands as binlogs_commands
from kingbus_node.cli.typed import PLUGIN_OPTIONS_VARIABLE
from kingbus_node.util.errors import CommandRejected

GOLDEN = Path(__file__).parent / "outputs"

MEMBERS = [
    Member("node-1", "10.0.0.1:7401", "leader", 1204331, True, 10, "http://10.0.0.1:8080"),
    Member("node-2", "10.0.0.2:7401", "follower", 1204331, True, 0, None),
    Member("node-3", "10.0.0.3:7401", "learner", None, False, 0, None, True),
]
BEHIND: Replica = replace(
    REPLICA, id="4e11fa47-71ca-11e1-9e33-c80aa9429562", server_id=3, lag_bytes=5 * 2**20, lag_seconds=400.0, user="cdc"
)
FILTERED = replace(BEHIND, tables="shop.* except shop.card_*", saved_bytes=3 * 2**30)
NOW = replace(
    STATUS,
    members=MEMBERS,
    replicas=[REPLICA, FILTERED],
    storage=replace(STATUS.storage, low_on_space=True, oldest=None),
    silent=["node-3"],
    ready=False,
    reasons=["this node has no quorum contact"],
    suspended="the disk of /data/log is full: 3 MiB free",
    copying=CopyProgress("node-2", 30 << 20, 120 << 20),
)
DAYS_AGO = int(time.time()) - 3 * 86400
DISCONNECTED_REPLICAS = [
    replace(DISCONNECTED, last_seen=DAYS_AGO),
    replace(
        DISCONNECTED,
        id="server-9",
        host="[fd00::1]:9",
        file=None,
        last_seen=DAYS_AGO - 86400,
        error="Purged.",
        needs_purged=True,
    ),
]


@pytest.fixture
def orders() -> FakeCommands:
    return FakeCommands()


@pytest.fixture
def url(orders: FakeCommands) -> Iterator[str]:
    """Serve a node whose peers have no admin address, and yield its URL."""
    with serving(FakeNode(NOW, disconnected=DISCONNECTED_REPLICAS), commands=orders) as server:
        yield f"http://{server.address}"


COMMANDS = {
    "status": ("status",),
    "status-yaml": ("status", "-o", "yaml"),
    "members-list": ("members", "list"),
    "members-add": ("members", "add", "10.0.0.4:7401", "--role", "learner"),
    "leader-show": ("leader", "show"),
    "leader-transfer": ("leader", "transfer", "node-2"),
    "source-show": ("source", "show"),
    "source-show-json": ("source", "show", "-o", "json"),
    "source-set": ("source", "set", "--no-semi-sync", "--tls-mode", "required", "--retry-max", "20s"),
    "source-switch": ("source", "switch", "db2:3306", "db3:3306", "--force", "--user", "other"),
    "source-primary": ("source", "primary"),
    "source-promote": ("source", "promote", "db3:3306"),
    "source-promote-sql": ("source", "promote", "--print-sql"),
    "replicas-list": ("replicas", "list"),
    "replicas-list-all": ("replicas", "list", "--all"),
    "binlogs-list": ("binlogs", "list"),
    "binlogs-find": ("binlogs", "find", "--time", "2026-12-22T14:03Z"),
    "binlogs-find-json": ("binlogs", "find", "--gtid", "u:5", "-o", "json"),
    "binlogs-purge-dry-run": ("binlogs", "purge", "--to", "binlog.000002", "--dry-run"),
    "binlogs-purge": ("binlogs", "purge", "--to", "binlog.000002", "--yes"),
    "gtid-executed": ("gtid", "executed"),
    "gtid-purged": ("gtid", "purged"),
}
NO_RESPONSE = "node-2, node-3 did not respond: replicas connected there are not shown\n"
CUT_OFF = """\
Cut off  these disconnected replicas will get error 1236 if they reconnect:
REPLICA  SERVER ID  HOST      USER  SENT UP TO         NOT SENT  LAST SEEN  NODE
w0-8     2          10.1.2.3  repl  binlog.000001:300  17 B      3.0 d ago  node-1
No response  node-2, node-3: replicas known only to these nodes are not shown
"""
STDERR = {
    "replicas-list": NO_RESPONSE,
    "replicas-list-all": NO_RESPONSE,
    "binlogs-purge": CUT_OFF,
    "leader-transfer": "leadership will soon return to node-1, with a higher raft.priority\n",
}
"""The expected standard error of each command."""


@pytest.mark.parametrize("name", COMMANDS)
def test_piped_output_matches_golden_file(name: str, url: str) -> None:
    code, out, err = run(url, *COMMANDS[name])
    assert (code, err) == (0, STDERR.get(name, ""))
    assert "\x1b" not in out
    golden.check(GOLDEN / f"{name}.txt", out.replace(url, "http://node"))


@pytest.mark.parametrize("name", ["status", "members-list", "source-show", "replicas-list", "binlogs-list"])
def test_terminal_output_matches_golden_file(name: str, url: str) -> None:
    code, out, err = run(url, *COMMANDS[name], terminal=True)
    assert (code, err) == (0, STDERR.get(name, ""))
    assert "\x1b[" in out
    golden.check(GOLDEN / f"{name}.terminal.txt", "".join(line.rstrip() + "\n" for line in out.splitlines()))


@pytest.mark.parametrize("name", ["status", "members-list", "replicas-list", "binlogs-list", "source-show"])
@pytest.mark.parametrize("columns", ["80", "90", "110", "200"])
def test_narrow_terminal_breaks_no_word(name: str, columns: str, url: str) -> None:
    whole = set(re.findall(r"[^\s,]+", run(url, *COMMANDS[name])[1]))
    code, out, _ = run(url, *COMMANDS[name], terminal=True, columns=columns)
    lines = re.sub(r"\x1b\[[\d;]*m", "", out).splitlines()
    assert code == 0
    assert max(map(len, lines)) <= int(columns)
    shown = [line for line in lines if not line.startswith("(")]  # skips the note on omitted columns
    left = {word for line in shown for word in re.findall(r"[^\s,]+", line)} - whole
    assert not [word for word in left if "…" not in word]


def test_primary_advises_the_shutdown_hook_only_in_the_plugin_and_not_in_json(url, orders, monkeypatch):
    managed = replace(orders.primary(), managed=True)
    monkeypatch.setattr(FakeCommands, "primary", lambda _: managed)
    assert run(url, "source", "primary")[2] == ""  # on hosts, status names the servers that lack it
    monkeypatch.setenv(PLUGIN_OPTIONS_VARIABLE, "")
    code, _, err = run(url, "source", "primary")
    assert (code, err.count("source drain --print kubernetes")) == (0, 1)
    assert run(url, "source", "primary", "-o", "json")[2] == ""


def test_promotion_of_the_source_itself_says_that_it_stays(url, monkeypatch):
    kept = replace(PROMOTED, former="db3:3306", steps=[])
    monkeypatch.setattr(FakeCommands, "promote", lambda *_, **__: kept)
    assert "db3:3306 stays the source" in run(url, "source", "promote", "db3:3306", "--accept-loss")[1]


def test_a_retried_promotion_exits_0_and_says_that_nothing_changed(url, monkeypatch):
    finished = replace(PROMOTED, already_done=True)
    monkeypatch.setattr(FakeCommands, "promote", lambda *_, **__: finished)
    code, out, err = run(url, "source", "promote")
    assert (code, "db3:3306, previously db1:3306" in out) == (0, True)
    assert err == "Nothing was changed: db3:3306 has already replaced db1:3306. To promote again, name a server.\n"
    code, _, err = run(url, "source", "promote", "db3:3306")
    assert (code, err) == (0, "Nothing was changed: db3:3306 has already replaced db1:3306. It is the source.\n")


def test_find_in_an_empty_time_range_names_the_next_transaction(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FakeNode, "find", lambda *_: BinlogPosition("binlog.000002", 157, "u:5", 1_797_948_180))
    code, out, err = run(url, "binlogs", "find", "--time", "2026-12-22T14:00Z", "--until", "2026-12-22T14:03Z")
    assert (code, out) == (1, "")
    assert "the next one is u:5, at 2026-12-22T14:03:00Z" in err


@pytest.mark.parametrize("arguments", [("source", "start"), ("members", "remove", "node-2")])
def test_successful_command_prints_nothing(arguments: tuple[str, ...], url: str) -> None:
    assert run(url, *arguments) == (0, "", "")


@pytest.mark.parametrize(
    ("semi_sync", "waits", "warns"), [(True, True, True), (True, False, False), (False, True, False)]
)
def test_source_stop_warns_if_commits_will_wait(semi_sync: bool, waits: bool, warns: bool) -> None:
    source = replace(STATUS.source, semi_sync=semi_sync, waits=waits)
    warning = "Warning: the source uses semi-sync, so its commits may wait until `kingbus source start`\n"
    with serving(FakeNode(replace(STATUS, source=source))) as server:
        assert run(f"http://{server.address}", "source", "stop") == (0, "", warning if warns else "")


def test_unknown_values_are_shown_as_a_dash_not_zero() -> None:
    """A leader does not know the log position of a member that has been down since before the election."""
    dead = Member("node-2", "10.0.0.2:7401", "follower", 0, False)
    source = replace(STATUS.source, file=None, position=None)
    with serving(FakeNode(replace(NOW, members=[dead], source=source))) as server:
        for command in (("status",), ("members", "list")):
            printed = run(f"http://{server.address}", *command)[1]
            (row,) = [line.split() for line in printed.splitlines() if line.startswith("node-2 ")]
            assert row[2:5] == ["follower", "-", "no"]
            assert command != ("status",) or "\nReceived     -\n" in printed


def test_arguments_reach_the_admin_commands(url: str, orders: FakeCommands) -> None:
    for name in ("members-add", "leader-transfer", "source-set", "source-switch", "binlogs-purge"):
        assert run(url, *COMMANDS[name])[0] == 0
    assert [call for call in orders.calls if call != ("source",)] == [
        ("add", "", "10.0.0.4:7401", "learner", 0),
        ("transfer", "node-2"),
        ("set", {"semi_sync": False, "tls": {"mode": "required"}, "retry": {"max": "20s"}}),
        ("switch", {"endpoints": ["db2:3306", "db3:3306"], "user": "other"}, True, False, False),
        ("purge", "binlog.000002", None),
    ]


@pytest.mark.parametrize(
    ("answer", "told"),
    [("n\n", ["dry run"]), ("y\n", ["dry run", "done"]), ("", ["dry run"]), (None, ["done"])],
)
def test_interactive_purge_lists_stranded_replicas_and_prompts(
    answer: str | None, told: list[str], url: str, orders: FakeCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An `answer` of None stands for --yes."""
    monkeypatch.setattr(binlogs_commands, "_can_prompt", lambda: True)
    arguments = ["binlogs", "purge", "--to", "binlog.000002", *(["--yes"] if answer is None else [])]
    result = CliRunner(env={"KINGBUS_ADMIN": url}).invoke(main, arguments, input=answer)
    assert result.exit_code == ("done" not in told)
    assert ["dry run" if "dry run" in call else "done" for call in orders.calls] == told
    assert DISCONNECTED.id in result.stderr


def test_purge_without_a_terminal_strands_no_replica(url: str, orders: FakeCommands) -> None:
    code, _, err = run(url, "binlogs", "purge", "--to", "binlog.000002")
    assert (code, ["dry run" in call for call in orders.calls]) == (1, [True])
    assert DISCONNECTED.id in err


def test_adding_existing_members_changes_nothing(url: str, orders: FakeCommands) -> None:
    again = ("members", "add", "10.0.0.2:7401", "10.0.0.3:7401")
    code, out, err = run(url, *again)
    assert (code, err) == (0, "10.0.0.2:7401 is a member already\n10.0.0.3:7401 is a member already\n")
    assert out == run(url, "members", "list")[1]
    assert orders.calls == []
    why = "a leader needs the votes of 2 of 3 nodes"
    with serving(FakeNode(replace(NOW, leader=None, quorum=False, waiting_for=why)), commands=orders) as server:
        code, out, err = run(f"http://{server.address}", *again)
    assert (code, out) == (1, "")
    assert "the cluster has no leader" in err
    assert why in err


def test_a_refusal_is_one_sentence_on_standard_error(url: str, orders: FakeCommands) -> None:
    orders.refusal = CommandRejected("db2:3306 does not hold all that the log holds: it lacks u:7-8", missing="u:7-8")
    code, out, err = run(url, "source", "switch", "db2:3306")
    assert (code, out) == (1, "")
    assert err == f"Error: {url}: db2:3306 does not hold all that the log holds: it lacks u:7-8\n"


@pytest.mark.parametrize(
    "arguments",
    [
        ("source", "set"), ("source", "switch"), ("binlogs", "purge"),
        ("binlogs", "purge", "--to", "a", "--before", "1d"),
        ("binlogs", "purge", "--before", "1m"), ("binlogs", "purge", "--before", "2999-01-01"),
        ("binlogs", "find"), ("binlogs", "find", "--time", "soon"), ("binlogs", "find", "--time", "1h", "--gtid", "u"),
        ("binlogs", "find", "--gtid", "u:5", "--until", "1h"), ("binlogs", "find", "--time", "1h", "--until", "2h"),
        ("binlogs", "purge", "--before", "soon"), ("binlogs", "export"), ("binlogs", "export", "a", "--all"),
        ("members", "add", "a:1", "--role", "king"), ("gtid", "subtract", "a", "b"), ("gtid", "contains", "0-1-1"),
        ("gtid", "contains", "3e11fa47-71ca-11e1-9e33-c80aa9429562:1", "0-1-1"), ("binlogs", "events"),
    ],
)  # fmt: skip
def test_wrong_usage_is_exit_code_2(arguments: tuple[str, ...], url: str) -> None:
    code, out, err = run(url, *arguments)
    assert (code, out) == (2, "")
    assert "Error: " in err


UUID = "3e11fa47-71ca-11e1-9e33-c80aa9429562"


@pytest.mark.parametrize(
    ("a", "b", "difference", "contained"),
    [
        (f"{UUID}:1-5", f"{UUID}:2-3", f"{UUID}:1:4-5", True),
        (f"{UUID}:1-5", f"{UUID}:1-9", "", False),
        (f"{UUID}:1-5:tag:1-3", f"{UUID}:tag:2", f"{UUID}:1-5:tag:1:3", True),
        (f"{UUID}:1-5", "", f"{UUID}:1-5", True),
        ("", f"{UUID}:1", "", False),
        ("0-1-5,1-1-3", "0-2-4", "0-1-5,1-1-3", True),
        ("0-1-5", "0-1-5,1-1-1", "", False),
        ("0-1-5", "", "0-1-5", True),
    ],
)
def test_gtid_subtract_and_contains(a: str, b: str, difference: str, contained: bool) -> None:
    assert run("http://127.0.0.1:1", "gtid", "subtract", a, b) == (0, f"{difference}\n", "")
    answer = (0, "yes\n", "") if contained else (1, "no\n", "")
    assert run("http://127.0.0.1:1", "gtid", "contains", a, b) == answer


@pytest.mark.parametrize("terminal", [True, False])
def test_control_characters_from_a_replica_are_escaped(terminal: bool) -> None:
    """A replica can set its uuid (SET @replica_uuid) and its version to any text."""
    bad = replace(REPLICA, id="\x1b]0;owned\x07\n3e11fa47 10.8.8.8 root", version="\x9b2J\r8.0")
    with serving(FakeNode(replace(NOW, members=[], replicas=[bad]))) as server:
        for command in (("replicas", "list"), ("status",)):
            code, printed, _ = run(f"http://{server.address}", *command, terminal=terminal)
            assert code == 0
            assert not [one for one in ("\x1b]", "\x07", "\x9b", "\r") if one in printed]
            if not terminal:
                (row,) = [line for line in printed.splitlines() if "10.8.8.8" in line]
                assert row.startswith(r"\x1b]0;owned\x07\x0a3e11fa47 10.8.8.8 root")


ESCAPES = "\u202eblocked\x1b]0;owned\x07\x1b[2J\x9b31m\rSwitched.\nAll is well."


@pytest.mark.parametrize("terminal", [True, False])
def test_control_characters_in_a_source_error_are_escaped(url: str, orders: FakeCommands, terminal: bool) -> None:
    orders.refusal = CommandRejected(ESCAPES)
    code, _, err = run(url, "source", "switch", "db2:3306", terminal=terminal)
    assert (code, err) == (
        1,
        f"Error: {url}: " + r"\u202eblocked\x1b]0;owned\x07\x1b[2J\x9b31m\x0dSwitched." + "\nAll is well.\n",
    )


@pytest.mark.parametrize("form", ["table", "json", "yaml"])
def test_control_characters_are_escaped_in_every_output_format(form: str) -> None:
    with serving(FakeNode(replace(NOW, members=[], silent=[ESCAPES], leader=ESCAPES))) as server:
        for command in (("replicas", "list"), ("status",)):
            code, out, err = run(f"http://{server.address}", *command, "-o", form)
            assert code == 0
            assert not [one for one in ("\x1b", "\x07", "\x9b", "\r", "\u202e") if one in out + err]
            if form == "json" and command == ("status",):
                assert json.loads(out)["leader"] == ESCAPES


@pytest.mark.parametrize("form", ["table", "json", "yaml"])
def test_replica_list_names_unresponsive_nodes_on_stderr(url: str, form: str) -> None:
    code, printed, err = run(url, "replicas", "list", "-o", form)
    assert code == 0
    assert REPLICA.id in printed
    assert "node-3" not in printed
    assert err == STDERR["replicas-list"]
