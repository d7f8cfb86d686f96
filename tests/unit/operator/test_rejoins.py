"""Each automatic rejoin, refusal and file of errant transactions gets one Event."""

from unit.operator.model import spec

from kingbus_node.api.typed_messages import encode_messages
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_operator.api.status import Status
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.rejoins import rejoin_status
from kingbus_operator.planning.status import events

FAILOVER = {"mode": "Automatic", "candidates": [{"host": "db2"}], "rejoin": "Rewind"}
SOURCE = spec(
    source={"endpoints": [{"host": "db"}], "credentialsSecretRef": {"name": "s"}, "failover": FAILOVER}
).source
SAVED = {"id": "7", "server": "db:3306", "transactions": 2, "archive": None, "nodes": ["orders-0", "orders-1"]}


def leader(state, promotion=1, saved=(), **fields):
    rejoin = {"state": state, "promotion": promotion, **fields}
    servers = [{"server": "db:3306", "rejoin": rejoin}, {"server": "db2:3306", "rejoin": None}]
    return node_view({"servers": servers, "saved_errant": list(saved)}, {})


def emitted(*leaders):
    """Return the Events of successive reconciliations, which share nothing but the stored status."""
    stored, found = {}, []
    for view in leaders:
        wanted = {key: value for key, value in rejoin_status(SOURCE, view, stored).items() if value is not None}
        Status.model_validate(wanted)
        found += [f"{event.type} {event.reason}: {event.message}" for event in events(stored, wanted)]
        stored = wanted
    return found


def test_rewind_is_reported_once_through_elections():
    done, archived = leader("rewound", saved=[SAVED]), leader("rewound", saved=[SAVED | {"archive": "s3://b/7"}])
    dismissed = leader("rewound", saved=[SAVED | {"dismissed": True}])
    assert emitted(leader("waiting"), leader("running", saved=[SAVED]), done, None, archived, dismissed) == [
        (
            "Warning ErrantTransactionsSaved: saved 2 errant transactions of db:3306 on the volumes of orders-0, "
            "orders-1: run `kubectl kingbus source errant fetch 7`"
        ),
        "Normal FormerSourceRewound: the former source db:3306 was rewound, and is a replica again",
    ]


def test_each_attempt_is_reported_with_its_outcome():
    advice = Message("Run ", suggest("source rejoin", "db:3306", "--rebuild"), ".")
    refused = leader("refused", 3, reason="it has DDL", advice=encode_messages(advice))
    assert emitted(
        leader("rejoined", 1), leader("rejoined", 2), leader("failed", 3), refused, refused, leader("left", 3)
    ) == [
        *["Normal FormerSourceRejoined: the former source db:3306 is a replica again"] * 2,
        (
            "Warning RejoinRefused: the former source db:3306 cannot rejoin by itself: it has DDL. Run `kubectl "
            "kingbus source rejoin db:3306 --rebuild`."
        ),
    ]


def test_retired_server_leaves_the_status():
    stored = {"rejoins": [{"server": "gone:3306", "promotion": 1, "state": "Refused"}]}
    assert rejoin_status(SOURCE, None, stored) == {"rejoins": None, "savedErrant": None}
