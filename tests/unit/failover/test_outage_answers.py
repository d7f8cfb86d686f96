"""What counts as evidence that the source has left its address, also among nodes of different releases."""

import errno
import socket
from concurrent.futures import Future

import pytest
from unit.failover.observations import DB1, observation, with_failover

from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.failover.detection.outage_watch import _classify, _probe_timeout, _tally, _without_stragglers
from kingbus_node.failover.outage import Found
from kingbus_node.util import runtime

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


@pytest.mark.parametrize(
    ("after", "crashed_for", "timeout"),
    [(100, None, None), (3, None, 1), (100, 0.5, 1)],
    ids=["usual", "short", "crash"],
)
def test_candidates_probe_is_cut_short_only_if_it_would_delay_the_failover(after, crashed_for, timeout):
    seen = with_failover(observation(crashed_for=crashed_for), after=after, crashed_after=2)
    assert _probe_timeout(seen) == timeout


@pytest.mark.parametrize(
    ("answers", "counted"),
    [
        pytest.param([True], ["n1"], id="a node is cut off too"),
        pytest.param([True, True], ["n1", "n2"], id="the second answer comes a moment later"),
        pytest.param([False], ["n1", "n2"], id="no node has reached the source yet"),
    ],
)
def test_leader_gives_up_on_a_silent_node_only_once_another_has_reached_the_source(monkeypatch, answers, counted):
    asked = [("n1", Future()), ("n2", Future())]
    coming = [(future, answer) for (_, future), answer in zip(asked, answers, strict=False)]
    now = 0.0

    def sleep(seconds):
        nonlocal now
        now += seconds
        if coming:
            Future.set_result(*coming.pop(0))

    monkeypatch.setattr(runtime, "monotonic", lambda: now)
    monkeypatch.setattr(runtime, "sleep", sleep)
    assert [name for name, _ in _without_stragglers(asked)] == counted
