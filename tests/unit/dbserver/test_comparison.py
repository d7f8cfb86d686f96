"""The comparison of a server with the log, against a model in which a history is a list of transactions."""

from collections.abc import Iterable
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.comparison.base import LogGtids
from kingbus_node.dbserver.comparison.compare import compare, has_reached
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity

mysql, mariadb = GtidSet.parse, MariadbState.parse


def uuid_of(server: int) -> str:
    return f"{server:08d}-0000-0000-0000-000000000000"


A, B = uuid_of(1), uuid_of(2)


class Transaction(NamedTuple):
    domain: int
    server: int
    number: int


class Fork(NamedTuple):
    """The histories of the log and of a server. They begin alike, and then different servers write to each."""

    flavor: Flavor
    shared: list[Transaction]
    only_in_log: list[Transaction]
    only_on_server: list[Transaction]

    @property
    def log(self) -> ExecutedSet:
        return self.gtids([*self.shared, *self.only_in_log])

    @property
    def server(self) -> ExecutedSet:
        return self.gtids([*self.shared, *self.only_on_server])

    def gtids(self, history: Iterable[Transaction]) -> ExecutedSet:
        if self.flavor is Flavor.MARIADB:
            return MariadbState(MariadbGtid(*each) for each in history)
        return mysql(",".join(f"{uuid_of(each.server)}:{each.number}" for each in history))

    def identity(self, server: int) -> ServerIdentity:
        return ServerIdentity(server, uuid_of(server) if self.flavor is Flavor.MYSQL else "")


@st.composite
def forks(draw: st.DrawFn) -> Fork:
    flavor = draw(st.sampled_from(Flavor))

    def continuation(start: list[Transaction], servers: list[int]) -> list[Transaction]:
        history = list(start)
        for domain, server in draw(st.lists(st.tuples(st.integers(0, 2), st.sampled_from(servers)), max_size=5)):
            # MariaDB numbers the transactions of each domain, and MySQL those of each server.
            if flavor is Flavor.MARIADB:
                earlier = [each for each in history if each.domain == domain]
            else:
                earlier = [each for each in history if each.server == server]
            history.append(Transaction(domain, server, len(earlier) + 1))
        return history[len(start) :]

    shared = continuation([], [1, 2, 3, 4])
    return Fork(flavor, shared, continuation(shared, [1, 2]), continuation(shared, [3, 4]))


def entries(gtids: ExecutedSet) -> set[str]:
    """Return the items of a set, whatever their order."""
    return set(gtids.to_json().split(","))


@given(forks())
def test_comparison_matches_the_model(fork: Fork) -> None:
    comparison = compare(fork.server, fork.log)
    assert entries(comparison.errant()) == entries(fork.gtids(fork.only_on_server))
    assert bool(comparison.describe_errant()) == bool(fork.only_on_server)
    assert str(comparison.missing()) == str(comparison.unapplied()) == str(fork.gtids(fork.only_in_log))
    assert entries(comparison.without_errant().executed) == entries(fork.gtids(fork.shared))
    assert comparison.shares_history() == bool(fork.shared)
    lost = [each for each in fork.only_in_log if each.server == 1]
    assert entries(comparison.lost_own_writes(fork.identity(1))) == entries(fork.gtids(lost))
    if not (fork.only_on_server and fork.only_in_log):
        assert comparison.has_reached() == (not fork.only_in_log)
        assert not comparison.has_diverged()
    elif fork.flavor is Flavor.MYSQL:
        assert comparison.has_diverged()


@given(forks())
def test_purged_transactions_are_those_that_the_log_still_needs(fork: Fork) -> None:
    history = [*fork.shared, *fork.only_in_log]
    for count in range(len(history) + 1):
        server = ServerGtids(fork.gtids(history), purged=fork.gtids(history[:count]))
        comparison, needed = compare(server, fork.gtids(fork.shared)), history[len(fork.shared) : count]
        assert str(comparison.purged()) == str(fork.gtids(needed))
        assert bool(comparison.describe_purged()) == bool(needed)


@given(forks())
def test_shared_operations_of_gtid_sets_match_the_model(fork: Fork) -> None:
    shared, log, history = fork.gtids(fork.shared), fork.log, [*fork.shared, *fork.only_in_log]
    assert log.covers(shared)
    assert fork.server.covers(log) == (not fork.only_in_log)
    assert log.count_beyond(shared) == len(fork.only_in_log)
    assert entries(shared.common(log)) == entries(shared)
    assert entries(log.union(fork.server)) == entries(fork.gtids([*history, *fork.only_on_server]))
    assert log.writers() == {fork.identity(each.server).name for each in history}
    assert {name for name, _ in log.first_beyond(shared)} == fork.gtids(fork.only_in_log).writers()
    assert log.beyond(None) == log


def test_first_gtids_beyond_another_set() -> None:
    assert list(mysql(f"{A}:1-9:tag:4").first_beyond(mysql(f"{A}:1-3"))) == [(A, f"{A}:4"), (A, f"{A}:tag:4")]
    assert list(mariadb("0-1-5,0-2-9").first_beyond(mariadb("0-1-3"))) == [("1", "0-1-4"), ("2", "0-2-1")]


@pytest.mark.parametrize(
    ("state", "options", "missing"),
    [
        ("0-1-5", {}, "1-1-3"),
        ("0-1-5", {"deleted_domains": {1}}, ""),
        ("0-1-5", {"deleted_domains": {0}}, "1-1-3"),
        ("0-1-5,1-1-2", {"deleted_domains": {1}}, "1-1-3"),
        ("", {"deleted_domains": {0, 1}}, "0-1-5,1-1-3"),
    ],
)
def test_unknown_mariadb_domain_is_missing_unless_it_was_deleted(state, options, missing) -> None:
    assert str(compare(mariadb(state), mariadb("0-1-5,1-1-3")).missing(**options)) == missing


def test_position_may_lack_a_deleted_domain_only_if_it_is_ahead_in_another() -> None:
    log = mariadb("0-1-5,1-1-3")
    assert not compare(mariadb("0-1-6"), log).has_reached()
    assert compare(mariadb("0-1-6"), log).has_reached(may_have_deleted_domains=True)
    assert not compare(mariadb("0-1-5"), log).has_reached(may_have_deleted_domains=True)


@pytest.mark.parametrize(("applied", "missing"), [("0-1-4", "0-2-5"), ("0-2-5", ""), ("0-3-6", "")])
def test_mariadb_transactions_that_were_applied_but_not_logged_are_not_missing(applied, missing) -> None:
    assert (
        str(compare(ServerGtids(MariadbState(), applied=mariadb(applied)), mariadb("0-1-4,0-2-5")).missing()) == missing
    )


def test_replica_of_a_new_primary_lacks_the_transactions_whose_numbers_that_has_reused() -> None:
    replica = ServerGtids(mariadb("0-1-3,0-2-6"), applied=mariadb("0-2-6"))
    assert str(compare(replica, mariadb("0-1-5")).missing()) == "0-1-5"
    assert not compare(replica, mariadb("0-1-3")).missing()


def test_earlier_transaction_with_a_higher_number_does_not_hide_a_missing_one() -> None:
    log, position = mariadb("0-1-10,0-2-8"), mariadb("0-1-10")
    comparison = compare(ServerGtids(position, applied=position), log)
    assert str(comparison.missing()) == "0-2-8"
    assert not comparison.has_reached()


def test_mariadb_position_that_the_log_lacks_is_errant_rather_than_behind() -> None:
    comparison = compare(mariadb("0-9-4"), mariadb("0-1-5"))
    assert comparison.has_reached()
    assert comparison.has_diverged()
    assert comparison.describe_errant() == "0-9-4"


def test_errant_transaction_is_found_behind_a_later_one_of_its_domain() -> None:
    assert compare(mariadb("0-2-7,0-1-9"), mariadb("0-2-4,0-1-9")).describe_errant() == "0-2-5 to 0-2-7"


def test_committing_transaction_is_unapplied_or_errant_but_never_missing() -> None:
    server = ServerGtids(mysql(f"{A}:1-4"), committing=mysql(f"{A}:5,{B}:1"))
    comparison = compare(server, mysql(f"{A}:1-5"))
    assert str(comparison.unapplied()) == f"{A}:5"
    assert not comparison.missing()
    assert not comparison.lost_own_writes(ServerIdentity(1, A))
    assert str(comparison.errant()) == f"{B}:1"


def test_gtids_that_the_source_never_logged_are_neither_errant_nor_purged() -> None:
    server = ServerGtids(mysql(f"{A}:1-5,{B}:1-9"), purged=mysql(f"{B}:1-9"))
    comparison = compare(server, LogGtids(mysql(f"{A}:1-5"), unlogged=mysql(f"{B}:1-8")))
    assert str(comparison.errant()) == str(comparison.purged()) == f"{B}:9"


@pytest.mark.parametrize(
    "server",
    [
        ServerGtids(mariadb("0-1-9"), purged=mariadb("0-1-7")),
        ServerGtids(mariadb("0-1-9"), first=MariadbGtid(0, 1, 8)),
        ServerGtids(mariadb("0-2-9"), applied=mariadb("0-1-7")),
    ],
    ids=["purged", "reset", "applied without logging"],
)
def test_mariadb_transactions_without_a_binlog_are_purged(server: ServerGtids) -> None:
    assert compare(server, mariadb("0-1-5")).describe_purged() == "domain 0: after 0-1-5, up to 0-1-7"
    assert not compare(server, mariadb("0-1-7")).purged()


@pytest.mark.parametrize(
    ("first", "missing", "purged"),
    [(6, "", ""), (8, "", "domain 0: after 0-1-5, up to 0-2-7"), (5, "0-1-5", ""), (1, "0-1-5", "")],
)
def test_first_gtid_shows_what_a_promoted_replica_without_a_position_has_applied(first, missing, purged) -> None:
    server = ServerGtids(mariadb("0-2-9"), purged=MariadbState(), first=MariadbGtid(0, 2, first))
    comparison = compare(server, mariadb("0-1-5"))
    assert (str(comparison.missing()), comparison.describe_purged()) == (missing, purged)


def test_position_in_the_log_and_foreign_position() -> None:
    log = mariadb("0-1-5,1-1-3")
    ours = compare(ServerGtids(mariadb("0-2-6,1-1-2"), applied=mariadb("0-1-4,1-1-1")), log)
    assert (ours.position_in_log(), ours.has_foreign_position()) == ("0-1-4,1-1-2", False)
    foreign = compare(ServerGtids(MariadbState(), applied=mariadb("0-7-4")), log)
    assert (foreign.position_in_log(), foreign.has_foreign_position()) == ("", True)


def test_only_a_replica_has_its_data_at_its_applied_position() -> None:
    server = ServerGtids(mariadb("0-2-3"), applied=mariadb("0-1-9,1-1-4"))
    assert str(server.data_position(is_replica=True)) == str(server.highest()) == "0-1-9,1-1-4"
    assert str(server.data_position(is_replica=False)) == "0-2-3,1-1-4"


def test_file_positions_are_ordered_by_the_number_of_the_file() -> None:
    early, late = FilePosition("binlog.999999", 500), FilePosition("binlog.1000000", 4)
    assert has_reached(late, early)
    assert has_reached(early, early)
    assert not has_reached(early, late)


def test_positions_of_different_kinds_are_never_reached_and_flavors_do_not_mix() -> None:
    ours, theirs = mysql(f"{A}:1"), mariadb("0-1-1")
    assert not has_reached(FilePosition("binlog.000001", 4), GtidSet())
    assert not has_reached(ours, theirs)
    with pytest.raises(BinlogError, match="cannot be mixed, found 0-1-1"):
        compare(ours, theirs)
    with pytest.raises(BinlogError, match="cannot be mixed"):
        theirs.covers(ours)
