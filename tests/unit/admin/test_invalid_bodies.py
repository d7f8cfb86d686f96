"""An invalid request body is explained in Kingbus's words, not in pydantic's."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from kingbus_node.admin import bodies
from kingbus_node.admin.request_parsing import read_body
from kingbus_node.util.errors import CommandRejected, Rejection


@pytest.mark.parametrize(
    ("model", "body", "message"),
    [
        (bodies.BootstrapRequest, {"cluster_id": "a b"}, "cluster_id: expected 1 to 64 letters, digits or dashes"),
        (bodies.BootstrapRequest, {"voters": 0}, "voters: expected at least 1"),
        (bodies.BootstrapRequest, {"voters": 100}, "voters: expected at most 99"),
        (bodies.BootstrapRequest, {"voters": "many"}, "voters: expected a whole number"),
        (bodies.BootstrapRequest, {"voters": 1.5}, "voters: expected a whole number"),
        (
            bodies.BootstrapRequest,
            {"voters": 2},
            "voters: expected 1, or at least 3: with two voters, the loss of either stops the cluster",
        ),
        (bodies.BootstrapRequest, {"from_archive": "maybe"}, "from_archive: expected true or false"),
        (bodies.Transfer, {"to": 5}, "to: expected text"),
        (bodies.Switch, {"endpoints": []}, "endpoints: expected 1 or more items"),
        (bodies.Switch, {"endpoints": "db"}, "endpoints: expected a list"),
        (bodies.SourceChanges, {"tls": "required"}, "tls: expected an object with keys"),
        (bodies.SourceChanges, {"retry": {"max": []}}, "retry.max: expected seconds, or a duration such as 100ms"),
        (bodies.PurgeRequest, {"before": "soon", "now": 1}, "before: expected a number; now: unknown key"),
        (
            bodies.RepairRequest,
            {"segment": "../x"},
            "segment: expected the name of a segment file, such as 00000000000000000001.log",
        ),
    ],
)
def test_the_message_names_the_field_and_what_was_expected(model, body, message):
    async def read():
        return json.dumps(body).encode()

    request = SimpleNamespace(content_type="application/json", headers={}, read=read, client_max_size=1000)
    with pytest.raises(CommandRejected) as refused:
        asyncio.run(read_body(request, model))
    assert (refused.value.kind, str(refused.value)) == (Rejection.INVALID, message)
