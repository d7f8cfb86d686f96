"""A problem reaches the client with its code, its causes and its typed commands, or else as its text."""

import io
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
from unit.admin.fakes import FakeCommands, FakeNode
from unit.admin.servers import ask, serving

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AccessDeniedError, NoResponseError, RefusedError
from kingbus_node.api.findings import Finding, StatusProblem
from kingbus_node.api.problem_parts import MessagePart, decode_problem, encode_problem
from kingbus_node.cluster.forwarding import LeaderForwarder
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message, Problem
from kingbus_node.util.suggestions import suggest

REJOIN = suggest("source rejoin", "[::1]:3306")
CAUSE = Problem("detached", "it is not a replica", "it was restored", Message("Run ", REJOIN))
PROBLEM = Problem("conflict", "cannot promote db2", CAUSE)
DETAIL = "cannot promote db2: it is not a replica: it was restored. Run `kingbus source rejoin '[::1]:3306'`"


def test_problem_round_trips_through_json():
    assert decode_problem(json.loads(json.dumps(encode_problem(PROBLEM))), DETAIL) == PROBLEM


@pytest.mark.parametrize(
    "parts",
    [
        None,
        "text",
        {},
        {"code": "a", "summary": [{"link": "a later kind"}]},
        {"code": "a", "summary": [{"command": []}]},
    ],
)
def test_parts_that_do_not_add_up_to_the_text_are_not_used(parts):
    assert decode_problem(parts, DETAIL) is None


def test_finding_whose_parts_do_not_add_up_keeps_its_texts():
    finding = Finding.of(StatusProblem("a", "db2 is not a replica", advice=Message("Run ", REJOIN)))
    later = replace(finding, parts=replace(finding.parts, advice=[MessagePart()]))
    assert (str(later), later.problem.message.commands) == (str(finding), [])


@pytest.mark.parametrize(
    ("kind", "error_class"),
    [
        (Rejection.CONFLICT, RefusedError),
        (Rejection.FORBIDDEN, AccessDeniedError),
        (Rejection.REMOTE_FAILED, NoResponseError),
    ],
)
def test_client_gets_the_code_and_the_parts_of_a_rejection(kind, error_class):
    rejection = CommandRejected(PROBLEM.summary, kind, cause=CAUSE)
    with serving(FakeNode(), commands=FakeCommands(refusal=rejection)) as server:
        url = f"http://{server.address}"
        body = ask(server, "/v1/source/stop", method="POST").json
        with pytest.raises(error_class) as raised:
            AdminClient([url]).stop_source()
    assert (body["detail"], body["code"]) == (DETAIL, kind.name.lower())
    assert raised.value.problem == Problem(kind.name.lower(), url, rejection.problem)
    assert str(raised.value) == f"{url}: {DETAIL}"
    assert Message(raised.value).commands == [REJOIN]


def test_client_shows_the_detail_of_an_older_node():
    response = SimpleNamespace(status=409, read=io.BytesIO(json.dumps({"detail": DETAIL}).encode()).read)
    error = AdminClient(["http://127.0.0.1:1"])._error_of(response)
    assert (type(error), str(error)) == (RefusedError, f"http://127.0.0.1:1: {DETAIL}")


def test_follower_passes_on_the_rejection_of_an_older_leader():
    with pytest.raises(CommandRejected) as raised:
        LeaderForwarder._result_of(None, "promote", {"declined": [409, DETAIL, {"own": "u:1"}]}, "node-1")
    assert (raised.value.problem, raised.value.extra) == (Problem("conflict", DETAIL), {"own": "u:1"})
