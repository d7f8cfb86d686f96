"""Which of a server's own binlog files may be purged. The log has the first ten transactions of DB1."""

from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
from unit.failover.leader import Leader, ScriptedServer
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    ENFORCED,
    MARIADB,
    RECONNECTING,
    UPSTREAM,
    UUID1,
    UUID2,
    gtids,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.errors import Cause, QueryError
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.failover import purge
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.purge_decisions import Hold, may_list_files, surplus_files, why_held
from kingbus_node.raft.errors import NotLeaderError
from kingbus_node.store.metadata import Metadata, Promotion

ERRANT = replica_status(gtids=ServerGtids(GtidSet.parse(f"{UUID1}:1-10,{UUID2}:1")))


@pytest.mark.parametrize(
    ("sizes", "keep", "count"),
    [([10, 10, 10, 5], 15, 2), ([10, 10, 10, 5], 16, 1), ([10, 10], 11, 0), ([10, 10, 99], 0, 2), ([99], 0, 0)],
)
def test_oldest_files_are_surplus_while_the_size_to_keep_remains(sizes, keep, count):
    files = [FilePosition(f"binlog.{number}", size) for number, size in enumerate(sizes)]
    assert surplus_files(files, keep) == files[:count]


@pytest.mark.parametrize(
    ("server", "status", "logged", "hold"),
    [
        pytest.param(DB1, source_status(), gtids(9), None, id="source"),
        pytest.param(DB2, replica_status(), gtids(9), None, id="replica"),
        pytest.param(DB1, source_status(12), gtids(11), Hold.NOT_IN_LOG, id="not-committed"),
        pytest.param(DB1, source_status(12), gtids(10), Hold.NEWEST, id="last-common-transaction"),
        pytest.param(DB1, source_status(), None, Hold.NOT_COMPARABLE, id="no-list-of-gtids"),
        pytest.param(DB1, source_status(), MariadbState(), Hold.NOT_COMPARABLE, id="other-flavor"),
        pytest.param(DB2, ERRANT, gtids(5), None, id="before-the-errant-transaction"),
        pytest.param(DB2, ERRANT, gtids(5) | GtidSet.parse(f"{UUID2}:1"), Hold.NOT_IN_LOG, id="errant"),
        pytest.param(DB2, replica_status(upstream=None), gtids(5), Hold.NOT_OURS, id="not-rejoined"),
        pytest.param(
            DB2, replica_status(upstream=replace(UPSTREAM, uuid="other")), gtids(5), Hold.NOT_OURS, id="other-cluster"
        ),
        pytest.param(DB2, replica_status(is_held=True), gtids(5), Hold.COMMAND, id="a-command-runs"),
        pytest.param(DB2, replica_status(unfinished=True), gtids(5), Hold.COMMAND, id="interrupted-command"),
        pytest.param(DB2, LastPoll(replica_status(), outdated=True), gtids(5), Hold.NOT_COMPARABLE, id="outdated"),
    ],
)
def test_file_goes_only_if_the_log_has_it_and_nothing_needs_it(server, status, logged, hold):
    assert why_held(observation({server: status}), server, logged) is hold


def test_candidate_that_is_down_or_behind_does_not_hold_the_files_of_the_source():
    seen = observation({DB1: source_status(), DB2: LastPoll(error="refused"), DB3: replica_status(1)})
    assert why_held(seen, DB1, gtids(9)) is None


def test_nothing_is_purged_during_a_promotion_or_without_failover():
    polls = {DB1: source_status()}
    promotion = Metadata.promotion.to(Promotion(1, str(DB2), str(DB1)))
    assert why_held(observation(polls, metadata=promotion), DB1, gtids(5)) is Hold.PROMOTION
    assert why_held(observation(polls, mode="off"), DB1, gtids(5)) is Hold.NOT_OURS


def test_mariadb_with_the_same_gtids_and_another_history_keeps_its_files():
    status = replace(MARIADB, gtids=ServerGtids(MariadbState.parse("0-1-10")))
    seen = observation({DB1: status}, flavor=Flavor.MARIADB, log="0-1-10")
    logged = MariadbState.parse("0-1-5")
    refusing = replace(RECONNECTING, cause=Cause.OTHER_HISTORY)
    assert why_held(seen, DB1, logged) is None
    assert why_held(replace(seen, reader=refusing), DB1, logged) is Hold.NOT_OURS


def test_mariadb_is_not_asked_for_its_files_while_nobody_acknowledges_its_commits():
    seen = observation({DB1: replace(MARIADB, semi_sync=replace(ENFORCED, waiting=2))}, flavor=Flavor.MARIADB)
    assert may_list_files(seen, DB1)
    assert not may_list_files(replace(seen, reader=RECONNECTING), DB1)


# The rounds of the leader


class ServerWithFiles(ScriptedServer):
    """A source with four files of ten bytes. File N begins after the first N transactions."""

    def __init__(self):
        super().__init__(source_status())
        self.queries = self
        self.dialect = self.status.dialect
        self.files = [FilePosition(f"binlog.{number}", 10) for number in (1, 2, 3, 4)]
        self.sessions = []
        self.missing_privileges = []
        self.listings = 0
        self.on_purge = self.delete_oldest

    def list_files(self):
        self.listings += 1
        return self.files[:]

    def delete_oldest(self):
        del self.files[0]

    def execute(self, _deadline, statement):
        self.changes.append(statement)
        self.on_purge()


@pytest.fixture
def leader(monkeypatch):
    leader = Leader({DB1: source_status()})
    leader.configure(purge_binlogs=10)
    server = leader.server = ServerWithFiles()
    grants = SimpleNamespace(missing=lambda _: server.missing_privileges, statement=lambda names: f"GRANT {names[0]}")
    monkeypatch.setattr(purge, "read_sessions", lambda _: server.sessions)
    monkeypatch.setattr(purge, "read_binlog_files", ServerWithFiles.list_files)
    monkeypatch.setattr(purge, "read_gtids_before", lambda _, file: gtids(int(file[-1])))
    monkeypatch.setattr(purge, "read_grants", lambda _: grants)
    return leader


def obstacle_after_two_rounds(leader):
    """Let the source's last file grow between them, and return what status says about its files."""
    purger = purge.BinlogPurger(leader)
    purger._run_round(leader.term)
    leader.server.files[-1] = FilePosition("binlog.4", 11)
    purger._run_round(leader.term)
    return purger.obstacles.get(str(DB1))


def test_surplus_files_are_purged_one_at_a_time(leader):
    assert obstacle_after_two_rounds(leader) is None
    assert leader.server.changes == [f"PURGE BINARY LOGS TO 'binlog.{number}'" for number in (2, 3, 4)]


def test_purge_ends_at_a_held_file_and_status_says_why(leader):
    leader.state.executed = gtids(1)
    assert Hold.NOT_IN_LOG in obstacle_after_two_rounds(leader)
    assert leader.server.changes == []


def test_status_names_a_file_that_the_server_keeps_without_an_error(leader):
    leader.server.on_purge = lambda: None
    assert "still uses its oldest file" in obstacle_after_two_rounds(leader)


def test_status_has_the_grant_that_a_purge_needs(leader):
    def refuse():
        raise QueryError(1227, "Access denied")

    leader.server.on_purge = refuse
    leader.server.missing_privileges = ["BINLOG_ADMIN"]
    assert "GRANT BINLOG_ADMIN" in obstacle_after_two_rounds(leader)


def test_files_are_not_listed_while_an_earlier_purge_runs(leader):
    """The listing would wait for it, and block commits meanwhile."""
    leader.server.sessions = [SimpleNamespace(statement="PURGE BINARY LOGS TO 'binlog.2'")]
    assert "earlier purge" in obstacle_after_two_rounds(leader)
    assert leader.server.listings == 0


def test_files_of_a_server_that_is_down_are_not_listed(leader):
    leader._monitor.polls[DB1] = LastPoll(error="refused")
    assert obstacle_after_two_rounds(leader) is None
    assert leader.server.listings == 0


def test_server_without_surplus_files_is_not_polled_again(leader):
    leader.configure(purge_binlogs=100)
    leader.server.poll = partial(pytest.fail, "it was polled")
    assert obstacle_after_two_rounds(leader) is None


def test_former_leader_purges_no_further_file(leader):
    def lose_leadership():
        leader.server.delete_oldest()
        leader.end_term()

    leader.server.on_purge = lose_leadership
    purger = purge.BinlogPurger(leader)
    with pytest.raises(NotLeaderError):
        purger._run_round(leader.term)
    assert len(leader.server.files) == 3

    leader.server.listings = 0
    with pytest.raises(NotLeaderError):
        purger._run_round(leader.term)
    assert leader.server.listings == 0
