"""A candidate that could not reconnect does not protect the source, but can still be promoted."""

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    PROTECTED,
    UUID2,
    UUID3,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.api.replicas import StaleLogin
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.failover.outlook import protection, warnings

POLLS = {DB1: source_status(), DB2: replica_status(), DB3: replica_status(identity=ServerIdentity(3, UUID3))}


@pytest.mark.parametrize("cause", [*StaleLogin, "of a later release"])
def test_source_is_unprotected_if_no_candidate_could_reconnect(cause):
    seen = observation(POLLS, metadata=PROTECTED, stale_logins={UUID2: cause, UUID3: cause})
    assert [reason.split()[0] for reason in protection(seen, []).reasons] == [str(DB2), str(DB3)]
    assert seen.promotable() == [DB2, DB3]
    assert not [*warnings(seen)]


def test_one_stale_login_of_two_is_a_warning():
    seen = observation(POLLS, metadata=PROTECTED, stale_logins={UUID2: "password"})
    assert protection(seen, []).state == "protected"
    (warning,) = warnings(seen)
    assert f"`kingbus source rejoin {DB2}`" in warning
