"""The time up to which the log has all commits advances only while the source shows that it has sent them."""

from dataclasses import replace

import pytest

from kingbus_node.archive.controller import Coverage, sample_coverage
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.util.addresses import Address

NOW = 1000.0
WRITTEN = 900
BEFORE = Coverage(7, 990.0, 987.0)
QUIET = SourceStatus(
    SourceState.CONNECTED, Address("db1", 3306), identity="id:1", lag_seconds=0.0, clock=NOW, confirmed_age=3.0
)


@pytest.mark.parametrize(
    ("changes", "until", "confirmed"),
    [
        pytest.param({}, 1000, 997, id="quiet"),
        pytest.param({"is_silent": True, "confirmed_age": 7.0}, 993, 993, id="silent"),
        pytest.param({"state": SourceState.CONNECTING, "lag_seconds": 9.0, "confirmed_age": None}, 987, 987, id="lost"),
        pytest.param({"lag_seconds": 5.0, "confirmed_age": None}, 995, 987, id="catching up"),
        pytest.param({"doubt": "it has left its group", "lag_seconds": None}, 987, 987, id="in doubt"),
        pytest.param({"clock": NOW - 5}, 1000, 992, id="slow clock"),
        pytest.param({"clock": NOW + 5}, 1000, 997, id="fast clock"),
    ],
)
def test_coverage_follows_the_heartbeats(changes, until, confirmed):
    assert sample_coverage(BEFORE, replace(QUIET, **changes), 8, WRITTEN, NOW) == Coverage(8, until, confirmed)


def test_source_counts_as_a_relay_until_another_is_seen():
    relayed = sample_coverage(BEFORE, replace(QUIET, relays=True), 8, WRITTEN, NOW)
    stopped = sample_coverage(relayed, SourceStatus(SourceState.STOPPED, QUIET.endpoint), 8, WRITTEN, NOW)
    assert stopped.is_relayed
    assert not sample_coverage(stopped, QUIET, 8, WRITTEN, NOW).is_relayed


def test_event_that_is_dated_ahead_covers_no_time_after_the_source_was_lost():
    stopped = SourceStatus(SourceState.STOPPED, QUIET.endpoint)
    next_year = int(NOW) + 365 * 86_400
    at_the_loss = sample_coverage(BEFORE, stopped, 8, next_year, NOW)
    assert sample_coverage(at_the_loss, stopped, 8, next_year, NOW + 3600).time == NOW


def test_time_is_a_float_also_if_it_is_an_events_timestamp():
    stopped = SourceStatus(SourceState.STOPPED, QUIET.endpoint)
    until = sample_coverage(Coverage(), stopped, 8, WRITTEN, NOW).time
    assert (type(until), until) == (float, WRITTEN)
