"""Three admin servers: responses are merged from all nodes."""

import json
import socket
import threading
import time
from dataclasses import asdict, replace
from pathlib import Path

import pytest
from unit.admin.certificates import self_signed
from unit.admin.fakes import DISCONNECTED, REPLICA, STATUS, FakeNode
from unit.admin.servers import NAMES, Response, ask, serving, trio

from kingbus_node.admin import peers
from kingbus_node.admin.peers import stranded_replicas
from kingbus_node.api.binlogs import Binlog
from kingbus_node.api.cluster import Health, Member
from kingbus_node.api.replicas import Replica
from kingbus_node.config.schema import AdminTls


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the peer timeout, so that a stall of the machine does not make a node count as unreachable."""
    monkeypatch.setattr(peers, "_TIMEOUT", 60.0)


def ids(answer: Response) -> list[str]:
    value = json.loads(answer.body)
    rows = value if isinstance(value, list) else value["replicas"]
    return sorted(row["id"] for row in rows)


def test_callers_token_is_forwarded_to_peers(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("s3cret")
    with trio(token) as cluster:
        assert ids(cluster.ask("node-3", "/v1/status", "s3cret")) == ["replica-1", "replica-2", "replica-3"]


def test_status_shows_each_members_version() -> None:
    with trio() as cluster:
        members = json.loads(cluster.ask("node-2", "/v1/status").body)["members"]
        assert [member["version"] for member in members] == ["0.1", "0.2", "0.3"]


@pytest.mark.parametrize("node", NAMES)
def test_status_merges_all_replicas_and_the_leaders_source_state(node: str) -> None:
    with trio() as cluster:
        status = cluster.ask(node, "/v1/status")
        assert ids(status) == ["replica-1", "replica-2", "replica-3"]
        assert ids(cluster.ask(node, "/v1/replicas")) == ["replica-1", "replica-2", "replica-3"]
        assert (status.json["node"], status.json["silent"]) == (node, [])
        source = status.json["source"]
        assert isinstance(source, dict)
        assert source["state"] == "connected"
        assert ids(cluster.ask(node, "/v1/status?local=true")) == [f"replica-{node[-1]}"]


def test_unresponsive_node_is_named_and_the_others_are_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peers, "_TIMEOUT", 5.0)  # the other node must respond within this time
    with trio() as cluster, socket.create_server(("127.0.0.1", 0)) as hangs:
        urls: dict[str, str | None] = {name: f"http://{server.address}" for name, server in cluster.servers.items()}
        urls["node-3"] = f"http://127.0.0.1:{hangs.getsockname()[1]}"  # accepts, and never answers
        cluster.set_view("node-2", urls)
        status = cluster.ask("node-2", "/v1/status")
        assert ids(status) == ["replica-1", "replica-2"]
        assert status.json["silent"] == ["node-3"]


def test_node_that_becomes_blocked_responds_and_is_named_by_the_others() -> None:
    with trio() as cluster:
        node, released = cluster.nodes["node-3"], threading.Event()

        def hang():
            node.blocked = True
            released.wait()
            return STATUS

        node.status = hang
        try:
            paths = ("/v1/status", "/v1/binlogs", "/readyz", "/metrics", "/livez")
            assert [cluster.ask("node-3", path).status for path in paths] == [503, 503, 503, 503, 200]
            assert "node-3: blocked" in cluster.ask("node-2", "/v1/status").json["verdict"]["text"]
        finally:
            released.set()


def test_replica_list_uses_the_latest_record_of_any_node() -> None:
    def left(name: str, seen: int, **more: object) -> Replica:
        return replace(DISCONNECTED, id=name, last_seen=seen, **more)  # type: ignore[arg-type]

    with trio() as cluster:
        cluster.nodes["node-1"].disconnected = [left("moved", 10), left("replica-2", 50), left("gone", 30, user="new")]
        cluster.nodes["node-2"].disconnected = [left("gone", 20, user="old"), left("moved", 40, file=None, error="no")]
        assert ids(cluster.ask("node-3", "/v1/replicas")) == ["replica-1", "replica-2", "replica-3"]
        everyone = json.loads(cluster.ask("node-3", "/v1/replicas?all=true").body)
    connected = {one["id"] for one in everyone if one["connected"]}
    assert connected == {"replica-1", "replica-2", "replica-3"}
    others = [(one["id"], one["user"], one["file"], one["error"]) for one in everyone if not one["connected"]]
    assert others == [("moved", "repl", None, "no"), ("gone", "new", "binlog.000001", None)]


@pytest.mark.parametrize("node", ["node-1", "node-2"])
def test_purge_lists_stranded_replicas_known_to_any_node(node: str) -> None:
    with trio() as cluster:
        left = replace(DISCONNECTED, position=300)
        cluster.nodes["node-3"].disconnected = [
            left,
            replace(left, id="needs nothing old", file="binlog.000002"),
            replace(left, id="has all but the name of the next file", position=456),
            replace(left, id="asks for this file", position=456, by_gtid=False),
            replace(left, id="refused", file=None, position=None, error="more GTIDs than the source"),
            replace(left, id="already cut off", file=None, position=None, error="too late", needs_purged=True),
        ]
        body = {"to": "binlog.000002", "dry_run": True}
        answer = cluster.ask(node, "/v1/binlogs/purge", method="POST", body=body).json
        assert cluster.commands[node].calls == [("purge", "binlog.000002", None, "dry run")]
    assert (answer["names"], answer["bytes"], answer["silent"]) == (["binlog.000001"], 500, [])
    lost = answer["cut_off"]
    assert isinstance(lost, list)
    assert [one["id"] for one in lost] == ["refused", "asks for this file", DISCONNECTED.id]


def test_stranded_replica_check_counts_omitted_bytes() -> None:
    """A promoted replica's first file begins with transactions that the cluster already has. These count in positions,
    but not in the file's size.
    """
    file = Binlog("binlog.100001", 500, True, left_out=100_000)
    left = [replace(DISCONNECTED, file=file.name, position=position) for position in (100_200, 100_500)]
    assert stranded_replicas({"replicas": [asdict(one) for one in left]}, [file]) == [asdict(left[0])]


def test_a_replica_is_killed_wherever_it_is() -> None:
    with trio() as cluster:
        for node in cluster.nodes.values():
            node.killable = {replica.id for replica in node.now.replicas}
        assert cluster.ask("node-2", "/v1/replicas/replica-3", method="DELETE").status == 204
        assert cluster.nodes["node-3"].killed == ["replica-3"]
        assert cluster.ask("node-2", "/v1/replicas/replica-9", method="DELETE").status == 404


@pytest.mark.parametrize("parameter", ["forget", "away"])
def test_disconnected_replica_is_forgotten_on_all_nodes(parameter: str) -> None:
    with trio() as cluster:
        for name in ("node-1", "node-3"):
            cluster.nodes[name].disconnected = [DISCONNECTED]
        path = f"/v1/replicas/{DISCONNECTED.id}?{parameter}=true"
        assert cluster.ask("node-2", path, method="DELETE").status == 204
        assert json.loads(cluster.ask("node-2", "/v1/replicas?all=true").body)[3:] == []
        answer = cluster.ask("node-2", path, method="DELETE")
        assert (answer.status, answer.json["detail"]) == (404, f"there is no disconnected replica '{DISCONNECTED.id}'")
        assert [node.killed for node in cluster.nodes.values()] == [[], [], []]


def test_kill_is_502_not_404_if_a_node_does_not_confirm() -> None:
    """The node may be down, or return an error: an internal failure, or a token refused during rotation."""
    with trio() as cluster:
        for node in cluster.nodes.values():
            node.killable = set()
        cluster.nodes["node-3"].killing_fails = True
        answer = cluster.ask("node-2", "/v1/replicas/replica-3", method="DELETE")
        assert (answer.status, answer.json["silent"]) == (502, ["node-3"])
        cluster.servers["node-1"].stop()
        answer = cluster.ask("node-2", "/v1/replicas/replica-3", method="DELETE")
        assert (answer.status, answer.json["silent"]) == (502, ["node-1", "node-3"])
        assert "node-1, node-3 did not" in str(answer.json["detail"])


def health(report):
    return report["state"], report["text"]


def test_health_is_degraded_without_the_leaders_report() -> None:
    """Only the leader knows the source's state. If its admin API is unreachable, it reports by RPC."""
    with trio() as cluster:
        members = cluster.nodes["node-2"].now.members
        unreached = [replace(one, admin=None) if one.name == "node-1" else one for one in members]
        cluster.nodes["node-2"].now = replace(cluster.nodes["node-2"].now, members=unreached)
        report = cluster.ask("node-2", "/v1/status").json["verdict"]
        assert health(report) == (
            "degraded",
            "leader node-1 is not responding, so the source's state is unknown. Check that node",
        )
        for reported in (Health("healthy", "all is well"), Health("degraded", "the source is away")):
            cluster.nodes["node-2"].health_of_leader = reported
            assert health(cluster.ask("node-2", "/v1/status").json["verdict"]) == (reported.state, reported.text)


def test_refused_replica_degrades_health_until_it_reconnects() -> None:
    refused = replace(DISCONNECTED, file=None, error="purged", last_seen=int(time.time()) - 60)
    with trio() as cluster:
        cluster.nodes["node-3"].disconnected = [refused]
        answer = cluster.ask("node-2", "/v1/status")
        assert health(answer.json["verdict"]) == (
            "degraded",
            f"a replica was refused: {DISCONNECTED.id} (10.1.2.3). For the error, run `kingbus replicas list --all`",
        )
        assert ids(answer) == ["replica-1", "replica-2", "replica-3"]
        cluster.nodes["node-1"].now = replace(
            cluster.nodes["node-1"].now, replicas=[replace(REPLICA, id=DISCONNECTED.id)]
        )
        assert health(cluster.ask("node-2", "/v1/status").json["verdict"]) == ("healthy", "all is well")


def test_member_list_comes_from_the_leader() -> None:
    with trio() as cluster:
        now = cluster.nodes["node-1"].now
        cluster.nodes["node-1"].now = replace(now, members=[replace(one, match_index=41) for one in now.members])
        answer = json.loads(cluster.ask("node-3", "/v1/members").body)
        assert [(member["name"], member["match_index"]) for member in answer] == [(name, 41) for name in NAMES]


@pytest.mark.parametrize("trusted", [True, False])
def test_https_peers_verify_certificates(trusted: bool, tmp_path: Path) -> None:
    cert, key = self_signed(tmp_path)
    tls = AdminTls(cert=cert, key=key, ca=cert if trusted else None)
    asked = FakeNode(replace(STATUS, node="node-2", role="follower"))
    with (
        serving(FakeNode(), tls=tls) as leader,
        serving(asked, name="node-2", tls=AdminTls(ca=tls.ca)) as follower,
    ):
        member = Member("node-1", "10.0.0.1:7401", "leader", None, True, 0, f"https://{leader.address}")
        asked.now = replace(asked.now, members=[member])
        assert ask(follower, "/v1/status").json["silent"] == ([] if trusted else ["node-1"])


def test_forget_reaches_other_nodes(monkeypatch) -> None:
    paths = []

    async def ask_all(_self, _request, _members, path, _method):
        paths.append(path)
        return {}, []

    monkeypatch.setattr("kingbus_node.admin.peers.Peers.ask_all", ask_all)
    with trio() as cluster:
        cluster.ask("node-2", "/v1/replicas/a%2Fb?forget=true", method="DELETE")
    assert paths == ["/v1/replicas/a%2Fb?forget=true"]
