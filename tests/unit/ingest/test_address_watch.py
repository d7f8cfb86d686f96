"""When the reader follows the source's address to another server, and when it stays."""

import itertools
import random
from dataclasses import dataclass

import pytest

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.ingest.address_watch import AddressDecision, AddressWatch, Sighting

HOUR = 3600


@dataclass
class Server:
    name: str
    is_primary: bool = True
    gtids: str = "0-1-5"
    has_log: bool = True


class Reader:
    """A reader and its poll in virtual time. The log is at 0-1-5, and gets what a server has by moving to it."""

    def __init__(self, server):
        self.server, self.log, self.is_idle = server, "0-1-5", True
        self.watch, self.now, self.moves = AddressWatch(), 0.0, []

    def poll(self, seconds, leads_to):
        end = self.now + seconds
        while self.now < end:
            found = leads_to()
            seen = Sighting(
                time=self.now,
                identity=found.name,
                is_primary=found.is_primary,
                executed=MariadbState.parse(found.gtids),
                has_log=found.has_log,
                dump_identity=self.server.name,
                dump_is_idle=self.is_idle,
                log_gtids=MariadbState.parse(self.log),
            )
            step = self.watch.observe(seen)
            if step is AddressDecision.FOLLOW:
                self.moves.append((found.name, self.now - (end - seconds)))
                self.server, self.log = found, found.gtids
            self.now += 10 if step is AddressDecision.STAY else 1


def settled_on(server):
    reader = Reader(server)
    reader.poll(600, lambda: server)
    return reader


@pytest.mark.parametrize(
    ("new", "after"),
    [
        pytest.param(Server("b", gtids="0-2-6"), 7, id="primary with new transactions"),
        pytest.param(Server("b"), 7, id="idle primary"),
        pytest.param(Server("b", gtids="0-1-4", has_log=False), 7, id="primary that the usual checks will refuse"),
        pytest.param(Server("b", is_primary=False, gtids="0-2-6"), 7, id="replica with new transactions"),
        pytest.param(Server("b", is_primary=False), 307, id="idle replica"),
    ],
)
def test_moved_address_is_followed_once(new, after):
    reader = settled_on(Server("a"))
    reader.poll(HOUR, lambda: new)
    assert reader.moves == [("b", after)]


def test_quick_switch_back_is_followed_when_transactions_are_overdue():
    reader = settled_on(Server("a"))
    reader.poll(30, lambda: Server("b"))
    reader.poll(60, lambda: Server("a", gtids="0-1-6"))
    assert reader.moves == [("b", 7), ("a", 23)]


@pytest.mark.parametrize("other", [Server("b"), Server("b", is_primary=False, gtids="0-1-5,7-2-1")], ids=str)
@pytest.mark.parametrize("in_a_row", [1, 3, 6])
def test_round_robin_address_is_not_followed(other, in_a_row):
    own = Server("a")
    reader, turns = Reader(own), itertools.cycle([*itertools.repeat(other, in_a_row), own])
    reader.poll(24 * HOUR, lambda: next(turns))
    assert reader.moves == []


@pytest.mark.parametrize("seed", range(5))
def test_random_balancer_over_three_primaries_is_not_followed(seed):
    servers, rng = [Server(name) for name in "abc"], random.Random(seed)
    reader = Reader(servers[0])
    reader.poll(24 * HOUR, lambda: rng.choice(servers))
    assert reader.moves == []


def test_balancer_that_prefers_the_idlest_server_causes_one_move_an_hour():
    servers = [Server("a"), Server("b")]
    reader = Reader(servers[0])
    reader.poll(HOUR, lambda: next(server for server in servers if server is not reader.server))
    assert reader.moves == [("b", 7)]


@pytest.mark.parametrize(("has_log", "moves"), [(True, ["b"]), (False, [])])
def test_stalled_replica_behind_a_balancer_is_left_for_a_primary_that_continues_the_log(has_log, moves):
    servers = [Server("a", is_primary=False), Server("b", gtids="0-2-6", has_log=has_log)]
    reader, turns = Reader(servers[0]), itertools.cycle(servers)
    reader.poll(HOUR, lambda: next(turns))
    assert [name for name, _ in reader.moves] == moves


def test_transactions_are_not_overdue_while_the_dump_is_catching_up():
    reader, replica = settled_on(Server("a")), Server("b", is_primary=False, gtids="0-1-9")
    reader.is_idle = False
    reader.poll(60, lambda: replica)
    assert (reader.moves, reader.watch.overdue_since) == ([], None)


def test_overdue_transactions_are_reported_before_the_move():
    reader = settled_on(Server("a"))
    reader.poll(6, lambda: Server("b", gtids="0-2-6"))
    assert (reader.moves, reader.watch.overdue_since) == ([], 600)
