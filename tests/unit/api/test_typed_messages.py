"""The commands in a response's texts reach the client as words, and other clients get plain strings."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
from unit.admin.servers import trio

from kingbus_node.api.client import AdminClient
from kingbus_node.api.failover import DrainResult, Protection
from kingbus_node.api.typed_messages import decode_messages
from kingbus_node.cluster.forwarding import LeaderForwarder
from kingbus_node.util.audit import AuditEntry
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

REJOIN = suggest("source rejoin", "[::1]:3306")
ADVICE = Message("db2 is not a replica: run ", REJOIN)
SERVER_ERROR = "Unknown table '`kingbus binlogs purge`'"


def commands(texts):
    return [Message(text).commands for text in texts]


@pytest.fixture
def cluster():
    with trio() as nodes:
        leader = nodes.nodes["node-1"]
        leader.now = replace(leader.now, protected=Protection("unprotected", [ADVICE, SERVER_ERROR]))
        yield nodes


@pytest.mark.parametrize("node", ["node-1", "node-2"])
def test_client_gets_only_the_real_commands_from_any_node(cluster, node):
    reasons = AdminClient([f"http://{cluster.servers[node].address}"]).status().protected.reasons
    assert list(reasons) == [ADVICE, SERVER_ERROR]
    assert commands(reasons) == [[REJOIN], []]


@pytest.mark.parametrize("node", ["node-1", "node-2"])
def test_other_clients_get_strings(cluster, node):
    response = cluster.ask(node, "/v1/status")
    assert response.content_type.startswith("application/json")
    assert response.json["protected"]["reasons"] == [str(ADVICE), SERVER_ERROR]


def test_part_of_a_later_release_is_shown_by_its_text():
    parts = [{"text": "see "}, {"link": "/docs", "text": "the manual"}, {"command": []}]
    assert decode_messages({"$message": parts}) == "see the manual"


def test_follower_gets_the_commands_in_the_result_of_a_forwarded_command():
    result = DrainResult("db2", "drained", "db1", warnings=[ADVICE, SERVER_ERROR])
    forwarder = SimpleNamespace(
        _cluster=SimpleNamespace(commit_index=1, wait_readable=lambda _index, _deadline: None),
        _commands={"drain": lambda: result},
        _return_types={"drain": DrainResult},
        _check_proof=lambda _proof: None,
    )
    response = json.loads(json.dumps(LeaderForwarder._run(forwarder, "drain", [], {}, "", AuditEntry("drain"))))
    assert response["answer"]["warnings"] == [str(ADVICE), SERVER_ERROR]  # 0.6.0 needs this form too
    assert commands(LeaderForwarder._result_of(forwarder, "drain", response, "node-1").warnings) == [[REJOIN], []]
