"""Whether a former source rejoins, decided from one observation. DB2 is the former source."""

from dataclasses import replace

import pytest
from unit.admin.fakes import STATUS
from unit.failover.leader import Leader
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    ENFORCED,
    FENCED,
    MARIADB,
    UPSTREAM,
    UUID1,
    UUID2,
    UUID3,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.admin.health import assess
from kingbus_node.api.failover import AutomaticRejoin, Protection, RejoinState
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.upstream import Receiver
from kingbus_node.dbserver.markers import Mark
from kingbus_node.failover.drain import Drainer
from kingbus_node.failover.history import close_rejoin, open_rejoins
from kingbus_node.failover.outlook import protection, rewind_first, server_health
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.rejoin_decisions import RejoinAction, after_failure, decide_rejoin
from kingbus_node.healing import rewind_process
from kingbus_node.healing.rewind_process import RewindProcess
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle, UnprovableError
from kingbus_node.jobs.recovery.rewind.automatic import is_passing
from kingbus_node.store.metadata import (
    FinishedPromotion,
    KnownSource,
    Metadata,
    Promotion,
    StoredFailover,
    StoredSource,
)
from kingbus_node.util.errors import CommandRejected

NOW = 1000
REJOIN, REWIND = RejoinAction.REJOIN, RejoinAction.REWIND
WAITING, LEFT, REJOINED = RejoinState.WAITING, RejoinState.LEFT, RejoinState.REJOINED
DUE = AutomaticRejoin(WAITING, 1, NOW)
CLEAN = replica_status(8, upstream=None, access=FENCED)
ERRANT = replace(CLEAN, gtids=ServerGtids(GtidSet.parse(f"{UUID1}:1-8,{UUID2}:1")))
STOPPED = replace(UPSTREAM, running=False, receiver=Receiver.STOPPED, problem="has stopped replicating")
DOWN = LastPoll(error="refused")
CONFIG = observation().config


def seen(status, rejoin="rewind", record=DUE, *, others=None, metadata=None, **changes):
    known = {"2": KnownSource((status if hasattr(status, "identity") else CLEAN).identity.key, str(DB2))}
    stored = Metadata.rejoins.to({str(DB2): record} if record else {}) | Metadata.known_sources.to(known)
    found = observation(
        {DB1: source_status(), DB2: status, **(others or {})}, metadata=stored | (metadata or {}), **changes
    )
    source = found.config.source
    source = source.model_copy(update={"failover": source.failover.model_copy(update={"rejoin": rejoin})})
    return replace(found, config=found.config.model_copy(update={"source": source}))


def outcome(found, now=NOW):
    decision = decide_rejoin(found, DB2, now)
    return decision and (decision.action or decision.state)


@pytest.mark.parametrize(
    ("status", "manual", "clean", "rewind"),
    [
        pytest.param(CLEAN, None, REJOIN, REJOIN, id="clean"),
        pytest.param(ERRANT, None, WAITING, REWIND, id="errant"),
        pytest.param(replace(CLEAN, semi_sync=replace(ENFORCED, waiting=1)), None, WAITING, REWIND, id="commits-wait"),
        pytest.param(replica_status(unfinished=True), None, WAITING, REWIND, id="interrupted"),
        pytest.param(replica_status(marks=(Mark.NOT_COMPARED,)), None, WAITING, REWIND, id="not-compared"),
        pytest.param(replace(ERRANT, is_drained=True), None, WAITING, WAITING, id="drained"),
        pytest.param(replace(CLEAN, is_held=True), None, WAITING, WAITING, id="a-command-runs"),
        pytest.param(replica_status(unfinished=True, upstream=STOPPED), None, WAITING, WAITING, id="stopped-midway"),
        pytest.param(DOWN, None, WAITING, WAITING, id="down"),
        pytest.param(LastPoll(ERRANT, outdated=True), None, None, None, id="outdated-poll"),
        pytest.param(replica_status(), REJOINED, REJOINED, REJOINED, id="replicates"),
        pytest.param(replica_status(upstream=STOPPED), LEFT, LEFT, LEFT, id="stopped"),
        pytest.param(replace(ERRANT, upstream=replace(UPSTREAM, uuid="other")), LEFT, LEFT, LEFT, id="repointed"),
        pytest.param(replace(ERRANT, upstream=UPSTREAM), LEFT, LEFT, LEFT, id="attached-by-hand"),
    ],
)
def test_each_mode_does_only_what_it_allows(status, manual, clean, rewind):
    assert [outcome(seen(status, mode)) for mode in ("manual", "clean", "rewind")] == [manual, clean, rewind]


@pytest.mark.parametrize("record", [None, *(replace(DUE, state=one) for one in (REJOINED, LEFT, RejoinState.REFUSED))])
def test_server_is_left_alone_unless_its_return_is_due(record):
    assert outcome(seen(ERRANT, record=record), NOW + 10**6) is None


def test_refusal_ends_when_the_server_has_been_rebuilt():
    assert outcome(seen(replica_status(), record=replace(DUE, state=RejoinState.REFUSED))) is REJOINED


def test_other_server_at_the_same_address_is_left_alone():
    known = Metadata.known_sources.to({"2": KnownSource(f"uuid:{UUID3}", str(DB2))})
    assert outcome(seen(ERRANT, metadata=known)) is LEFT


def decided(status, record):
    """Return the record after a decision. A `status` of None means that the server is not listed."""
    found = seen(status or CLEAN, record=record)
    if status is None:
        found = replace(found, polls={DB1: found.polls[DB1]})
    return decide_rejoin(found, DB2, NOW).applied_to(record, NOW)


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        pytest.param(CLEAN, REJOIN, id="clean"),
        pytest.param(replace(CLEAN, mode_changed=True), REJOIN, id="clean-and-was-opened"),
        pytest.param(ERRANT, REWIND, id="errant"),
        pytest.param(replace(ERRANT, mode_changed=True), WAITING, id="errant-and-was-opened"),
        pytest.param(DOWN, WAITING, id="down"),
    ],
)
def test_former_source_that_is_listed_again_rejoins_unless_it_may_have_been_used(status, expected):
    unlisted = decided(None, DUE)
    assert unlisted.state is LEFT
    assert decided(None, unlisted) == unlisted
    assert outcome(seen(status, record=decided(status, unlisted))) is expected


def test_server_that_was_taken_over_while_it_was_not_listed_is_left_for_good():
    taken_over = decided(replace(CLEAN, upstream=replace(UPSTREAM, uuid="other")), decided(None, DUE))
    assert taken_over.state is LEFT
    assert outcome(seen(CLEAN, record=taken_over)) is None


@pytest.mark.parametrize(
    ("status", "record", "role"),
    [
        pytest.param(CLEAN, DUE, "former source", id="detached"),
        pytest.param(DOWN, DUE, "former source", id="down"),
        pytest.param(replace(ERRANT, upstream=UPSTREAM), DUE, "former source", id="errant"),
        pytest.param(replica_status(), None, "candidate", id="replicates"),
        pytest.param(DOWN, replace(DUE, state=REJOINED), "candidate", id="down-after-its-rejoin"),
    ],
)
def test_former_source_is_a_candidate_once_it_has_rejoined(status, record, role):
    source, other = server_health(seen(status, record=record))
    assert (other.role, other.was_source, source.was_source) == (role, True, False)


def test_source_that_is_replaced_a_second_time_is_a_former_source_at_once():
    again = Metadata.last_promotion.to(FinishedPromotion(number=3, to=str(DB1), former=str(DB2), time=NOW))
    assert server_health(seen(DOWN, record=replace(DUE, state=REJOINED), metadata=again))[1].role == "former source"


def test_wiped_mariadb_is_not_clean():
    source = replace(MARIADB, identity=ServerIdentity(1))
    assert outcome(seen(MARIADB, "clean", others={DB1: source}, flavor=Flavor.MARIADB, log="0-1-5")) is WAITING


def test_nothing_starts_while_it_could_delay_a_promotion():
    promotion = Metadata.promotion.to(Promotion(2, str(DB3), str(DB1)))
    assert outcome(seen(CLEAN, metadata=promotion)) is None
    candidate = replica_status(identity=ServerIdentity(3, UUID3))
    assert outcome(seen(CLEAN, others={DB1: DOWN, DB3: candidate})) is WAITING
    assert outcome(seen(CLEAN, others={DB1: DOWN})) is REJOIN  # it is the only hope
    assert outcome(seen(replica_status(marks=(Mark.NOT_COMPARED,)), others={DB1: DOWN})) is WAITING
    assert outcome(seen(CLEAN, mode="off")) is None


def test_failure_is_retried_with_a_growing_delay():
    record, delays = DUE, []
    for _ in range(10):
        record = after_failure(DB2, "lost").applied_to(record, NOW)
        found = seen(ERRANT, record=record)
        delays.append(next(delay for delay in (2, 4, 8, 16, 32, 64, 128, 256, 300) if outcome(found, NOW + delay)))
    assert delays == [2, 4, 8, 16, 32, 64, 128, 256, 300, 300]
    assert outcome(found, NOW - 3600) is REWIND  # the next leader's clock is wrong


def test_only_a_refusal_about_the_data_is_final():
    def caused_by(code):
        error = CannotUndoError("", Obstacle.NOT_APPLIED)
        error.__cause__ = QueryError(code, "")
        return error

    refusals = [
        CannotUndoError("", Obstacle.DDL),
        caused_by(1062),
        caused_by(1205),
        UnprovableError("", Obstacle.CASCADE),
    ]
    assert list(map(is_passing, refusals)) == [False, False, True, True]


def replaced(number):
    return Metadata.last_promotion.to(FinishedPromotion(number, str(DB1), str(DB2), 9))


def test_only_a_new_promotion_gives_a_new_attempt():
    refused = Metadata.rejoins.to({str(DB2): replace(DUE, state=RejoinState.REFUSED)})
    for number, state in ((1, RejoinState.REFUSED), (2, WAITING)):
        metadata = Metadata(refused | replaced(number))
        record = (metadata | open_rejoins(metadata, CONFIG, NOW)).rejoins[str(DB2)]
        assert (record.state, record.promotion) == (state, number)


def test_failover_that_an_earlier_release_has_followed_with_a_switchover_opens_no_record():
    failover = Metadata.last_failover.to(StoredFailover(9, str(DB3), str(DB2), "down", True, True, number=1))
    metadata = Metadata(failover | replaced(2))
    assert list((metadata | open_rejoins(metadata, CONFIG, NOW)).rejoins) == [str(DB2)]


def test_source_that_fails_before_it_is_writable_is_known_and_so_is_its_predecessor():
    source = Metadata.source.to(StoredSource(identity=f"uuid:{UUID1}", server_id=1))
    metadata = Metadata(source | Metadata.promotion.to(Promotion(1, str(DB1), str(DB2))))
    metadata |= open_rejoins(metadata, CONFIG, NOW)
    assert (metadata.rejoins, metadata.known_sources) == ({str(DB2): DUE}, {"1": (f"uuid:{UUID1}", str(DB1))})


def test_switchover_closes_the_record_before_it_was_opened():
    metadata = Metadata(replaced(1))
    metadata |= close_rejoin(metadata, CONFIG, DB2, NOW)
    assert (metadata | open_rejoins(metadata, CONFIG, NOW)).rejoins[str(DB2)].state is REJOINED


@pytest.mark.parametrize(
    ("state", "summary"), [(RejoinState.RUNNING, "is rejoining"), (RejoinState.REFUSED, "cannot be rewound")]
)
def test_status_does_not_advise_a_rewind_that_runs_or_was_refused(state, summary):
    found = seen(ERRANT, record=replace(DUE, state=state, reason="why", advice="Rebuild it"))
    text = assess(replace(STATUS, servers=server_health(found), protected=protection(found, []))).text
    assert f"the former source {DB2} {summary}: why. Rebuild it" in text
    assert "--rewind" not in text


@pytest.mark.parametrize("recorded", ["", "it is down"])
@pytest.mark.parametrize(
    ("status", "metadata", "reason"),
    [
        pytest.param(ERRANT, {}, "Kingbus is about to rewind it", id="errant"),
        pytest.param(LastPoll(ERRANT, outdated=True), {}, "Kingbus is about to rewind it", id="just-fenced"),
        pytest.param(replace(CLEAN, gtids=replica_status(5).gtids), {}, "Kingbus is about to make it", id="clean"),
        pytest.param(ERRANT, Metadata.promotion.to(Promotion(2, str(DB1), str(DB3))), "a promotion", id="promotion"),
    ],
)
def test_status_advises_nothing_that_the_leader_is_about_to_do(status, metadata, reason, recorded):
    found = seen(status, record=replace(DUE, reason=recorded), metadata=metadata)
    text = assess(replace(STATUS, servers=server_health(found), protected=protection(found, []))).text
    assert f"the former source {DB2} has not rejoined yet: {reason}" in text
    assert "`kingbus" not in text + rewind_first(server_health(found))


@pytest.mark.parametrize("rejoin", ["manual", "clean"])
def test_status_advises_a_rewind_that_the_leader_may_not_run(rejoin):
    found = seen(ERRANT, rejoin)
    assert f"{DB2} --rewind" in protection(found, []).reasons[0]
    assert f"{DB2} --rewind" in rewind_first(server_health(found))


def test_status_says_why_a_former_source_cannot_be_polled():
    assert "cannot be polled: refused" in protection(seen(DOWN), []).reasons[0]


@pytest.mark.parametrize(("gtids", "rejoined"), [("0-1-5", [DB2]), ("", [])])
def test_drained_source_does_not_return_with_an_empty_disk(gtids, rejoined, monkeypatch):
    status = replace(MARIADB, gtids=ServerGtids(MariadbState.parse(gtids)))
    known = Metadata.known_sources.to({"2": KnownSource(status.identity.key, str(DB2))})
    polls = {DB1: replace(MARIADB, identity=ServerIdentity(1)), DB2: status}
    leader, asked = (
        Leader(polls, metadata=known | Metadata.drained.to([str(DB2)]), flavor=Flavor.MARIADB, log="0-1-5"),
        [],
    )
    monkeypatch.setattr(Drainer, "_rejoin", lambda _self, _term, endpoint: asked.append(endpoint))
    Drainer(leader, None, None).rejoin_returned(leader.term)
    assert (asked, leader.metadata.drained) == (rejoined, ())


def reported(status, **changes):
    """Return the status text once the decision about DB2 has been recorded. Another candidate protects the source."""
    record = decide_rejoin(seen(status, **changes), DB2, NOW).applied_to(DUE, NOW)
    servers = server_health(seen(status, record=record, **changes))
    return assess(replace(STATUS, servers=servers, protected=Protection("protected"))).text


def test_status_asks_for_no_second_restart_after_a_drain():
    drained = Metadata.drained.to([str(DB2)])
    assert "it is drained. Restart it" in reported(replace(CLEAN, is_drained=True), metadata=drained)
    assert "Restart it" not in reported(CLEAN, metadata=drained)
    assert outcome(seen(CLEAN, metadata=drained)) is WAITING


def test_status_shows_why_a_rejoined_server_does_not_replicate():
    broken = replace(STOPPED, problem="Duplicate entry", lasting_problem="Duplicate entry")
    assert "Duplicate entry" in reported(replica_status(upstream=broken))


@pytest.mark.parametrize("provisioning", [True, False])
def test_running_rewind_does_not_restart_replication_that_was_stopped(provisioning, monkeypatch):
    leader, rejoined = Leader({DB1: source_status(), DB2: CLEAN}, metadata=Metadata.rejoins.to({str(DB2): DUE})), []
    monkeypatch.setattr(rewind_process, "rejoin_server", lambda *_, **__: rejoined.append(leader.server.status))
    monkeypatch.setattr(RewindProcess, "confirm", lambda _: None)
    rewind = RewindProcess(leader, None, leader.term, DB2, lambda: False)
    for status in (CLEAN, replica_status()):
        leader.server.status = status
        rewind.rejoin(provisioning=provisioning)
    leader.server.status = replica_status(upstream=STOPPED)
    with pytest.raises(CommandRejected, match="stopped"):
        rewind.rejoin(provisioning=provisioning)
    assert rejoined == [CLEAN, replica_status()]


def test_server_that_is_listed_again_waits_for_a_manual_rejoin():
    left = replace(DUE, state=LEFT, was_unlisted=True)
    assert decide_rejoin(seen(CLEAN, "manual", left), DB2, NOW).state is WAITING
