"""When the source counts as failed, loses its route, and is replaced."""

from dataclasses import replace

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    FENCED,
    MARIADB,
    NO_SEMI_SYNC,
    PROTECTED,
    READING,
    RECONNECTING,
    UPSTREAM,
    observation,
    polled,
    replica_status,
    source_status,
    with_failover,
)

from kingbus_node.api.source import WaitsFor
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.failover.decisions import decide_source, protected_servers
from kingbus_node.failover.faults import (
    automatic_target,
    crash_wait_with_kept_address,
    is_gone,
    probation_changes,
    probing_candidate,
    source_fault,
)
from kingbus_node.failover.outage import Found, HostSilence, Outage
from kingbus_node.failover.outlook import next_failover, protection, warnings
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.restarts import start_changes
from kingbus_node.source.commit_progress import CommitProgress
from kingbus_node.store.metadata import Metadata, Probation, Writable
from kingbus_node.util.errors import CommandRejected


def watched(source=None, metadata=PROTECTED, **changes):
    polls = {DB1: source or source_status(), DB2: replica_status()}
    return observation(polls, metadata=metadata, mode="automatic", **changes)


def lost(found, *, seconds=100, confirmed=True, reaches=False, **changes):
    """`after` is 100 s, and `stalled_after` 300 s."""
    outage = Outage(DB1, seconds, found, confirmed, reaches)
    return watched(
        LastPoll(source_status(), "lost", age=seconds), **{"reader": RECONNECTING, "outage": outage, **changes}
    )


def lost_mariadb(found, seconds, *, has_left=False, confirmed=True, error="lost", metadata=PROTECTED):
    applied = ServerGtids(MariadbState.parse("0-1-5"))
    source = source_status(dialect=MARIADB.dialect, identity=ServerIdentity(1), gtids=applied)
    candidate = replace(MARIADB, gtids=applied, upstream=UPSTREAM)
    return observation(
        {DB1: LastPoll(source, error, age=seconds), DB2: candidate},
        metadata=metadata,
        flavor=Flavor.MARIADB,
        log="0-1-5",
        mode="automatic",
        reader=RECONNECTING,
        outage=Outage(DB1, seconds, found, confirmed, has_left=has_left),
    )


def stuck(seconds, **changes):
    return watched(reader=replace(READING, commits=CommitProgress(WaitsFor.DISK, 1000, seconds)), **changes)


def started(*boots, metadata=PROTECTED):
    known = Metadata(metadata)
    for boot in boots:
        known |= start_changes(DB1, source_status(boot=boot), known)
    return watched(source_status(boot=boots[-1]), known)


@pytest.mark.parametrize(
    ("seen", "is_withdrawn"),
    [
        (lost(Found.NO_SERVER, reaches=None), True),
        (lost(Found.UNKNOWN_LOGIN, reaches=True), True),
        (lost(Found.SILENCE), True),
        (lost(Found.SILENCE, reaches=None), False),
        (lost(Found.SILENCE, reaches=True), False),
        (lost(Found.REFUSAL), False),
        (lost(Found.SOURCE), False),
        (lost(Found.NO_SERVER, confirmed=False), False),
        (lost(Found.NO_SERVER, reader=READING), False),
        (lost(Found.NO_SERVER, outage=None), False),
    ],
)
def test_route_is_withdrawn_only_from_a_source_that_nobody_finds(seen, is_withdrawn):
    assert is_gone(seen) is is_withdrawn


@pytest.mark.parametrize(
    ("before", "due"),
    [
        (lost(Found.SILENCE, seconds=99), lost(Found.SILENCE)),
        (lost(Found.SILENCE, reaches=None), lost(Found.SILENCE, reader=replace(READING, is_silent=True))),
        (lost(Found.UNKNOWN_LOGIN, seconds=99), lost(Found.UNKNOWN_LOGIN, reaches=True)),
        (lost(Found.SILENCE, seconds=299, reaches=True), lost(Found.SILENCE, seconds=300, reaches=True)),
        (lost(Found.REFUSAL, seconds=299), lost(Found.REFUSAL, seconds=300)),
        (lost(Found.NO_ROUTE, seconds=99), lost(Found.NO_ROUTE)),
        (stuck(299), stuck(300)),
        (started(0, 1000, 1100), started(0, 1000, 1100, 1200)),
        (started(0, 1000, 1300, 1700), started(0, 1000, 1300, 1700, 1800)),
    ],
)
def test_each_fault_has_its_delay(before, due):
    assert (automatic_target(before), automatic_target(due)) == (None, DB2)


@pytest.mark.parametrize(
    ("found", "has_left", "wait", "condition"),
    [
        (Found.NO_SERVER, True, 100, "a node reaches the source"),
        (Found.NO_SERVER, False, 300, "a node reaches the source"),
        (Found.NO_ROUTE, False, 300, "a node reaches the source"),
        (Found.SILENCE, False, 300, "a node reaches the source"),
        (Found.OTHER_SERVER, True, 100, "the source returns to its address"),
        (Found.UNKNOWN_LOGIN, False, 300, "the source returns to its address"),
    ],
)
def test_mariadb_gets_the_short_wait_only_if_a_majority_sees_that_it_has_left(found, has_left, wait, condition):
    before, due = (lost_mariadb(found, seconds, has_left=has_left) for seconds in (wait - 1, wait))
    assert (automatic_target(before), automatic_target(due)) == (None, DB2)
    assert next_failover(before, None).text == f"Kingbus will fail over automatically in 1 s, unless {condition}"


@pytest.mark.parametrize(
    ("lack", "why"), [({"confirmed": False}, "no other node"), ({"metadata": {}}, "not protected")]
)
def test_mariadb_has_the_safeguards_of_mysql(lack, why):
    with pytest.raises(CommandRejected, match=why):
        automatic_target(lost_mariadb(Found.SILENCE, 300, **lack))


def test_status_names_both_waits_for_a_mariadb_that_still_answers_polls():
    text = next_failover(lost_mariadb(Found.SOURCE, 0, error=None), None).text
    assert text.endswith("answers no poll for 300 s, or refuses connections for 100 s")


@pytest.mark.parametrize(("reader", "is_routed"), [(READING, True), (RECONNECTING, False)])
def test_route_returns_only_once_the_reader_has_accepted_the_server(reader, is_routed):
    away = Metadata.writable.to(Writable("", away=str(DB1)))
    assert decide_source(watched(metadata=away, reader=reader)).takes_writes is is_routed


def test_no_failover_on_the_word_of_the_leader_alone():
    with pytest.raises(CommandRejected, match="no other node confirms"):
        automatic_target(lost(Found.SILENCE, confirmed=False))


def test_restarts_after_a_drain_are_no_crash_loop():
    assert source_fault(started(0, 10, 20, 30, metadata=Metadata.drained.to([str(DB1)]))) is None


def test_two_bad_servers_swap_roles_only_twice_but_a_dead_one_is_still_replaced():
    metadata = PROTECTED
    for _ in range(2):
        seen = stuck(300, metadata=metadata)
        assert automatic_target(seen) == DB2
        metadata = metadata | probation_changes(seen, source_fault(seen))
    with pytest.raises(CommandRejected, match="did not help"):
        automatic_target(stuck(300, metadata=metadata))
    assert next_failover(stuck(10, metadata=metadata), None).state == "blocked"
    assert automatic_target(lost(Found.SILENCE, metadata=metadata)) == DB2


def test_successor_of_a_crashing_source_must_outlast_its_crash_loop():
    seen = started(0, 1000, 1200, 1400)
    assert probation_changes(seen, source_fault(seen)) == Metadata.probation.to(Probation(1, 400))


def test_replacing_a_stalled_source_that_was_not_protected_may_lose_commits():
    assert stuck(10).possible_loss() is None
    assert "may be lost" in stuck(10, metadata={}).possible_loss()


@pytest.mark.parametrize(("was_opened", "protected"), [(False, [str(DB1)]), (True, [])])
def test_restarted_source_stays_protected_while_it_is_fenced(was_opened, protected):
    status = source_status(access=FENCED, semi_sync=NO_SEMI_SYNC, mode_changed=was_opened)
    assert protected_servers(watched(status), status, has_lapsed=False) == protected


@pytest.mark.parametrize("outdated", [False, True])
def test_source_that_dies_right_after_a_poll_that_showed_a_risk_is_unprotected(outdated):
    last = LastPoll(source_status(semi_sync=NO_SEMI_SYNC), "lost", outdated=outdated, was_at_risk=True)
    assert "may be lost" in watched(last).possible_loss()


def test_change_of_a_ready_candidate_does_not_interrupt_the_reported_protection():
    seen = watched().with_poll(DB2, polled(replica_status(), outdated=True))
    assert (protection(seen.for_status(), []).state, seen.promotable()) == ("protected", [])


@pytest.mark.parametrize(("found", "target"), [(Found.SILENCE, DB2), (Found.SOURCE, None), (Found.REFUSAL, None)])
def test_silent_host_that_takes_new_connections_is_not_down(found, target):
    seen = lost(found, seconds=5, host_silence=HostSilence(DB1, 5, 5))
    assert automatic_target(with_failover(seen, host_down_after=3)) == target


@pytest.mark.parametrize(
    ("mode", "starts_fenced", "wait"),
    [("automatic", [str(DB1)], 2), ("automatic", [], None), ("manual", [str(DB1)], None)],
)
def test_crashed_source_keeps_its_address_only_if_it_starts_fenced_and_is_about_to_be_replaced(
    mode, starts_fenced, wait
):
    seen = with_failover(watched(metadata=Metadata.starts_fenced.to(starts_fenced)), mode=mode, crashed_after=2)
    assert crash_wait_with_kept_address(seen.config, seen.metadata, DB1) == wait


@pytest.mark.parametrize(("crashed_for", "candidate"), [(0.1, DB2), (1.9, None)])
def test_candidate_begins_no_probe_that_would_delay_its_promotion(crashed_for, candidate):
    seen = lost(Found.NO_SERVER, seconds=2, outage=None, crashed_for=crashed_for)
    assert probing_candidate(with_failover(seen, crashed_after=2)) == candidate


@pytest.mark.parametrize(("mode", "is_warned"), [("automatic", True), ("manual", False)])
def test_proxy_is_a_warning_only_where_it_costs_a_short_wait(mode, is_warned):
    seen = with_failover(watched(is_behind_proxy=True), mode=mode, crashed_after=2)
    assert any("proxy" in str(warning) for warning in warnings(seen)) is is_warned
