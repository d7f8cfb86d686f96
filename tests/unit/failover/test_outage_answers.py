"""What counts as evidence that the source has left its address, also among nodes of different releases."""

from __future__ import annotations

import errno
import socket

import pytest
from unit.failover.observations import DB1

from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.failover.outage import Found
from kingbus_node.failover.outage_watch import _ANSWERS, _classify, _tally

LEFT = "the source has left"


@pytest.mark.parametrize(
    ("cause", "found"),
    [
        (OSError(errno.ECONNREFUSED, ""), Found.NO_SERVER),
        (socket.gaierror(socket.EAI_NONAME, ""), Found.NO_SERVER),
        (socket.gaierror(socket.EAI_AGAIN, ""), Found.SILENCE),
        (socket.gaierror(socket.EAI_FAIL, ""), Found.NO_ROUTE),
        (OSError(errno.EHOSTUNREACH, ""), Found.NO_ROUTE),
        (OSError(errno.ECONNRESET, ""), Found.NO_ROUTE),
    ],
)
def test_only_a_refused_connection_or_a_missing_name_shows_that_there_is_no_server(cause, found):
    error = Disconnected()
    error.__cause__ = cause
    assert _classify(error, has_timed_out=False) is found


@pytest.mark.parametrize(
    ("found", "answers", "voters", "is_confirmed", "has_left"),
    [
        (Found.NO_SERVER, [LEFT], 3, True, True),
        (Found.SILENCE, [LEFT, LEFT], 3, True, True),
        (Found.SILENCE, [LEFT, False], 3, True, False),
        (Found.NO_SERVER, [LEFT], 4, True, False),
        (Found.NO_SERVER, [], 3, False, False),
        (Found.NO_SERVER, [LEFT, True], 3, False, True),
        pytest.param(Found.NO_SERVER, [False, "access is denied"], 3, True, False, id="earlier release"),
    ],
)
def test_source_has_left_only_if_a_majority_of_all_voters_says_so(found, answers, voters, is_confirmed, has_left):
    outage = _tally(DB1, found, answers, voters)
    assert (outage.is_confirmed, outage.has_left) == (is_confirmed, has_left)


@pytest.mark.parametrize("found", Found)
def test_leader_of_an_earlier_release_understands_every_answer(found):
    assert _ANSWERS[found] is not None
    assert (_ANSWERS[found] is True) == (found is Found.SOURCE)
