"""What status says about each managed server, and about the failover of a source that is failing."""

import re
from dataclasses import replace

import pytest
from unit.admin.fakes import STATUS
from unit.failover.observations import (
    DB3,
    MARIADB,
    PROTECTED,
    READING,
    RECONNECTING,
    UPSTREAM,
    UUID2,
    UUID3,
    gtids,
    observation,
    replica_status,
    source_status,
    with_failover,
)

from kingbus_node.admin.health import assess
from kingbus_node.api.failover import Protection
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.upstream import Receiver, Upstream
from kingbus_node.failover.outlook import next_failover, server_health, warnings
from kingbus_node.failover.polling.applied_lag import AppliedLag
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.protection import candidate_problems
from kingbus_node.source.status import SourceState
from kingbus_node.store.metadata import Metadata, Promotion
from kingbus_node.util.addresses import Address

SOURCE, OTHER = Address("db1", 3306), Address("db2", 3306)
NO = "Kingbus will not fail over automatically: "


def outlook(
    *,
    silent=40.0,
    error="refused",
    reader=SourceState.CONNECTING,
    has_other_voter=True,
    refusal=None,
    mode="automatic",
    protected=True,
    able=True,
    promotion=None,
    repointing=False,
):
    upstream = UPSTREAM if able else replace(UPSTREAM, problem="has stopped replication")
    candidate = replica_status(upstream=replace(upstream, receiver=Receiver.SEARCHING) if repointing else upstream)
    seen = observation(
        {SOURCE: LastPoll(source_status(), error, age=silent), OTHER: candidate},
        metadata=Metadata.promotion.to(promotion) | (PROTECTED if protected else {}),
        mode=mode,
        reader=READING if reader is SourceState.CONNECTED else RECONNECTING,
        has_other_voter=has_other_voter,
    )
    return next_failover(seen, refusal)


def test_failover_is_still_announced_while_the_only_candidate_is_being_repointed():
    assert outlook(able=False, repointing=True).state == "waiting"


def test_countdown_is_what_remains_of_the_configured_time():
    found = outlook()
    assert found.seconds == 60
    assert found.text.startswith("Kingbus will fail over automatically in ")


@pytest.mark.parametrize(
    ("situation", "state", "text"),
    [
        ({"silent": 101}, "waiting", "Kingbus will fail over automatically now"),
        ({"error": None}, "waiting", "Kingbus will fail over automatically in"),
        ({"error": None, "silent": 0}, "waiting", "Kingbus will fail over automatically if the source answers no poll"),
        ({"error": None, "silent": 0, "able": False}, "blocked", f"{NO}no candidate can be promoted"),
        ({"reader": SourceState.CONNECTED}, "waiting", "Kingbus will fail over automatically if the binlog connection"),
        ({"has_other_voter": False}, "blocked", f"{NO}a single node"),
        ({"protected": False}, "blocked", f"{NO}the source was not protected"),
        ({"able": False}, "blocked", f"{NO}no candidate can be promoted"),
        ({"refusal": "db2 reaches it"}, "blocked", f"{NO}db2 reaches it"),
        ({"promotion": Promotion(1, str(OTHER), str(SOURCE)), "mode": "manual"}, "running", "Kingbus is promoting db2"),
        ({"promotion": Promotion(1, str(SOURCE), str(OTHER))}, "waiting", "Kingbus will fail over automatically in"),
    ],
)
def test_status_says_whether_kingbus_will_fail_over(situation, state, text):
    found = outlook(**situation)
    source = replace(STATUS.source, state="connecting", error="lost")
    protected = Protection("unprotected", list(filter(None, [situation.get("refusal")])))
    (finding,) = assess(replace(STATUS, source=source, protected=protected, next_failover=found)).findings
    assert (found.state, finding.advice) == (state, found.text)
    assert found.text.startswith(text)


@pytest.mark.parametrize("error", ["refused", None])
def test_promotion_is_advised_only_for_a_source_that_does_not_answer(error):
    advice = ". To fail over anyway, run `kingbus source promote --accept-loss`" if error else ""
    assert outlook(error=error, silent=0, protected=False).text == f"{NO}the source was not protected{advice}"


@pytest.mark.parametrize(
    "situation", [{"mode": "manual"}, {"mode": "off"}, {"error": None, "silent": 0, "reader": SourceState.CONNECTED}]
)
def test_no_failover_is_promised_in_manual_mode_or_for_a_working_source(situation):
    assert outlook(**situation) is None


@pytest.mark.parametrize(
    ("poll", "age", "summaries"),
    [
        (LastPoll(), 0, ["the candidate db2:3306 has not been polled yet"]),
        (LastPoll(), 11, ["the candidate db2:3306 is down"]),
        (LastPoll(MARIADB, None), 11, ["the candidate db2:3306 is down"]),
        (LastPoll(MARIADB, "connection refused"), 0, ["the candidate db2:3306 is down"]),
        (LastPoll(None, "access denied", refused=True), 0, ["the candidate db2:3306 cannot be polled"]),
        (LastPoll(MARIADB, None), 0, ["the candidate db2:3306 is not a replica"]),
    ],
    ids=["new leader", "never answered", "hangs", "dead", "wrong password", "detached"],
)
def test_candidate_that_needs_work_is_a_finding(poll, age, summaries):
    servers = server_health(observation({OTHER: replace(poll, age=age)}))
    assert [finding.summary for finding in assess(replace(STATUS, servers=servers)).findings] == summaries


def test_candidate_that_is_not_a_replica_may_need_to_be_filled():
    servers = server_health(observation({OTHER: MARIADB}))
    (finding,) = assess(replace(STATUS, servers=servers)).findings
    assert "`kingbus candidates add db2:3306 --replace`" in finding.advice


@pytest.mark.parametrize(
    "poll",
    [
        LastPoll(None, "access denied", refused=True),
        LastPoll(MARIADB),
        LastPoll(replace(MARIADB, gtids=ServerGtids(MariadbState.parse("0-2-3")))),
    ],
    ids=["no account", "empty", "init script"],
)
def test_server_that_has_lost_its_disk_gets_one_command(poll):
    made = observation({OTHER: poll}, flavor=Flavor.MARIADB, log="0-1-5")
    (finding,) = assess(replace(STATUS, servers=server_health(made))).findings
    for text in (str(finding), *made.candidates()[0].reasons):
        assert re.findall("`(.*?)`", text) == ["kingbus candidates add db2:3306 --replace"]


def test_candidate_that_cannot_be_promoted_is_a_finding_although_another_protects_the_source():
    made = observation({OTHER: replica_status(upstream=replace(UPSTREAM, problem="has stopped replication"))})
    (finding,) = assess(replace(STATUS, servers=server_health(made), protected=Protection("protected"))).findings
    assert str(finding).startswith("the candidate db2:3306 cannot be promoted: it has stopped replication. If you")


@pytest.mark.parametrize("read_replicas", [(), (OTHER,)])
@pytest.mark.parametrize(("lag", "few_workers", "is_advised"), [(20, True, True), (20, False, False), (0, True, False)])
def test_tuning_is_advised_for_a_replica_that_lags_and_has_few_workers(lag, few_workers, is_advised, read_replicas):
    poll = LastPoll(replica_status(has_few_workers=few_workers), lag=AppliedLag(lag, lag + 1))
    made = observation({SOURCE: source_status(), OTHER: poll}, metadata=PROTECTED)
    made = with_failover(made, read_replicas=read_replicas)
    health = assess(replace(STATUS, servers=server_health(made), protected=Protection("protected")))
    for text in (health.text, " ".join(warnings(made))):
        assert ("`kingbus candidates tune db2:3306`" in text) == is_advised


def test_tuning_is_advised_for_a_replica_that_may_skip_cascades():
    made = observation({SOURCE: source_status(), OTHER: replica_status(may_skip_cascades=True)}, metadata=PROTECTED)
    (warning,) = warnings(made)
    assert "`kingbus candidates tune db2:3306`" in warning


def test_server_that_rejoin_would_refuse_is_not_told_to_rejoin():
    known = {"server_ids": {"1": ["id:1", "db1:3306"], "2": ["id:other", "db0:3306"]}, "source": {"server_id": 1}}
    copy = replace(MARIADB, gtids=ServerGtids(MariadbState.parse("0-1-5")))
    made = observation({OTHER: copy}, flavor=Flavor.MARIADB, log="0-1-5", metadata=known)
    (finding,) = assess(replace(STATUS, servers=server_health(made))).findings
    assert finding.summary == "the candidate db2:3306 cannot become a replica"
    assert str(finding).endswith("Run `kingbus source rejoin db2:3306 --rebuild --from db1:3306`")


def test_server_without_gtids_is_a_candidate_only_as_a_replica_or_a_former_source():
    def problems(status, log: str = "", sources=None) -> list[str]:
        state = observation(flavor=Flavor.MARIADB, log=log, metadata={"server_ids": sources}).state
        poll = LastPoll(status)
        return [str(problem) for problem in candidate_problems(OTHER, poll, state, 1)]

    for log, command in (("", "`kingbus replicas add"), ("0-1-5", "`kingbus candidates add")):
        (problem,) = problems(MARIADB, log)
        assert command in problem
    assert problems(MARIADB, sources={"2": ["server_id:2", str(OTHER)]}) == []
    assert " add" not in "".join(problems(replace(MARIADB, upstream=Upstream("n1", 3307, "repl"))))


def test_candidate_of_the_other_flavor_is_refused_without_comparing_gtids():
    poll = LastPoll(MARIADB)
    (problem,) = candidate_problems(OTHER, poll, observation().state, 1)
    assert "MySQL and MariaDB cannot replace each other" in problem


@pytest.mark.parametrize("has_healthy_candidate", [False, True])
def test_rewind_is_advised_before_the_promotion_if_the_only_candidate_is_errant(has_healthy_candidate):
    errant = replica_status(gtids=ServerGtids(gtids(10) | GtidSet.parse(f"{UUID2}:1")))
    polls = {SOURCE: LastPoll(source_status(), "refused", age=40), OTHER: errant}
    if has_healthy_candidate:
        polls[DB3] = replica_status(identity=ServerIdentity(3, UUID3))
    found = next_failover(observation(polls, mode="automatic", reader=RECONNECTING), None)
    first = "" if has_healthy_candidate else "`kingbus source rejoin db2:3306 --rewind`, and then "
    assert found.text.endswith(f"To fail over anyway, run {first}`kingbus source promote --accept-loss`")


def test_status_advises_the_rewind_before_a_manual_failover_to_an_errant_candidate():
    errant = replica_status(gtids=ServerGtids(gtids(10) | GtidSet.parse(f"{UUID2}:1")))
    source = replace(STATUS.source, state="connecting", error="lost")
    servers = server_health(observation({OTHER: errant}))
    first, *_ = assess(replace(STATUS, source=source, servers=servers, protected=Protection("unprotected"))).findings
    assert first.advice == (
        "To fail over, run `kingbus source rejoin db2:3306 --rewind`, and then `kingbus source promote`"
    )
