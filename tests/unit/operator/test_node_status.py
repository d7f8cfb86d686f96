"""The operator reads the nodes' status, where a malformed field costs only that field."""

import json
import math
import subprocess
import sys
from dataclasses import replace

import pytest
from unit.admin.fakes import STATUS

from kingbus_node.api.cluster import Status
from kingbus_node.api.failover import ServerHealth
from kingbus_node.api.typed_messages import encode_messages
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.typed_json import decode, encode
from kingbus_operator.kube.lenient import decode_leniently
from kingbus_operator.kube.node_status import node_view, within_limits

SERVER = ServerHealth("db:3306", "source", "up")
RESPONSE = json.loads(json.dumps(encode(replace(STATUS, servers=[SERVER]))))


def test_valid_response_is_decoded_as_by_the_nodes_own_client():
    assert decode_leniently(Status, RESPONSE) == decode(Status, RESPONSE, new_names=True)


@pytest.mark.parametrize("field", sorted(RESPONSE.keys() - {"term", "members"}))
def test_malformed_field_counts_as_not_reported(field):
    malformed = node_view(RESPONSE | {field: 1.5}, {})
    missing = node_view({key: value for key, value in RESPONSE.items() if key != field}, {})
    assert malformed == missing
    assert (malformed.term, malformed.members) == (STATUS.term, node_view(RESPONSE, {}).members)


@pytest.mark.parametrize("change", [{"term": None}, {"term": "soon"}, {"members": ["orders-0"]}])
def test_malformed_term_or_member_is_refused(change):
    with pytest.raises(TypeError):
        node_view(RESPONSE | change, {})


@pytest.mark.parametrize("change", [{"cluster_id": None}, {"last_index": "7"}, {"members": "some"}])
def test_malformed_node_is_not_taken_for_an_empty_one(change):
    empty = RESPONSE | {"cluster_id": "", "members": [], "last_index": 0}
    assert node_view(empty, {}).empty
    assert not node_view(empty | change, {}).empty


def test_new_fields_and_states_of_a_later_release_are_accepted():
    server = encode(SERVER) | {"state": "resting", "mood": {}, "rejoin": {"state": "pondering", "promotion": 2}}
    view = node_view(RESPONSE | {"role": "regent", "novelty": [1], "servers": [server]}, {})
    assert (view.role, view.servers[0].state, view.rejoins[0].state) == ("regent", "resting", "pondering")


@pytest.mark.parametrize(
    ("lag", "expected"),
    [(0, 0.0), (2.5, 2.5), (None, None), (-1, None), (math.nan, None), (math.inf, None), (10**400, None)],
    ids=["zero", "usual", "unknown", "negative", "nan", "infinite", "too large for a float"],
)
def test_source_lag_out_of_range_counts_as_not_reported(lag, expected):
    view = node_view(RESPONSE | {"source": RESPONSE["source"] | {"lag_seconds": lag}}, {})
    assert view.source.lag_seconds == expected


def test_lists_and_texts_are_limited():
    long = "x" * 10_000
    servers = [encode(replace(SERVER, server=str(number), error=long)) for number in range(50)]
    members = RESPONSE["members"][:1] * 200
    view = node_view(RESPONSE | {"servers": servers, "members": members, "reasons": [long] * 50, "leader": long}, {})
    assert [server.server for server in view.servers] == [str(number) for number in range(18, 50)]
    assert (len(view.members), len(view.reasons)) == (100, 20)
    assert (len(view.servers[0].problem), len(view.reasons[0]), len(view.leader)) == (600, 1000, 8192)


def test_advice_about_a_rejoin_is_spelt_for_the_plugin():
    advice = encode_messages(Message("Run ", suggest("source rejoin", "db:3306", "--rebuild")))
    server = encode(SERVER) | {"rejoin": {"state": "refused", "promotion": 2, "advice": advice}}
    view = node_view(RESPONSE | {"servers": [server]}, {})
    assert view.rejoins[0].advice == "Run `kubectl kingbus source rejoin db:3306 --rebuild`"


def test_long_lists_are_cut_at_any_depth_before_they_are_decoded():
    long = list(range(1000))
    response = {"silent": long, "verdict": {"findings": long}, "saved_errant": [{"id": "a", "nodes": long}]}
    expected = {"silent": [], "verdict": {"findings": []}, "saved_errant": [{"id": "a", "nodes": long[-32:]}]}
    assert within_limits(response) == expected


def test_operator_loads_only_the_light_parts_of_the_node():
    code = "import sys, kingbus_operator.main; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {name.split(".")[1] for name in modules if name.startswith("kingbus_node.")} == {"api", "util"}
    assert not {"numpy", "pymysql", "kingbus_node.api.client"} & set(modules)
