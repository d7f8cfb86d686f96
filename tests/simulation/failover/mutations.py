"""Turns off one rule of `failover.controller` at a time, to prove that the checks can fail."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from typing import NamedTuple
from unittest.mock import patch

from kingbus_node.dbserver.facts.sessions import read_sessions
from kingbus_node.dbserver.managed.mariadb import MariadbServer
from kingbus_node.dbserver.managed.mysql import MysqlServer
from kingbus_node.failover import decisions, observation, protection
from kingbus_node.failover.controller import FailoverController
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.promotion import PromotionRunner
from kingbus_node.failover.topology import Topology

from . import reader


class Mutation(NamedTuple):
    seed: int  # which fails with it; --rules finds one
    violation: str  # a part of that seed's message
    patches: list[tuple]


def _nothing(*_, **__):
    return None


def _run_own_promotion(controller, term, run=FailoverController._run_promotion):
    promotion = controller.topology.metadata.promotion
    if promotion is not None and promotion.number in vars(controller).get("requested", ()):
        run(controller, term)


def _remember_request(controller, term, promotion, request=FailoverController._request_promotion):
    number = request(controller, term, promotion)
    vars(controller).setdefault("requested", []).append(number)
    return number


def _trust_last_poll(topology, term, endpoint, server, observe_again=Topology.observe_again):
    seen = topology.observe()
    return (seen, seen.status(endpoint)) if seen.status(endpoint) else observe_again(topology, term, endpoint, server)


def _kill_in_any_order(server, deadline):
    server._kill("KILL", [session.id for session in read_sessions(server.queries)], deadline)


MUTATIONS = {
    "rule-1-whole-log": Mutation(
        0, "the new source", [(PromotionRunner, "_await_applied", _nothing), (reader, "lacks_log", _nothing)]
    ),
    "rule-2-deadline": Mutation(98, "the former leader", [(Topology, "deadline", lambda _: 1e6)]),
    "rule-3-resume": Mutation(
        1,
        "writes do not return",
        [
            (FailoverController, "_run_promotion", _run_own_promotion),
            (FailoverController, "_request_promotion", _remember_request),
        ],
    ),
    "rule-4-start-fenced": Mutation(
        5,
        "can commit without the cluster",
        [
            (MysqlServer, "persist_fencing", _nothing),
            (decisions, "why_starts_unfenced", _nothing),
            (protection, "why_starts_unfenced", _nothing),
        ],
    ),
    "rule-5-end-protection": Mutation(13, "the new source", [(Observation, "is_protected", True)]),
    "rule-6-poll-again": Mutation(88, "nothing is wrong with it", [(Topology, "observe_again", _trust_last_poll)]),
    "rule-7-withdraw-route": Mutation(58, "still routed", [(Topology, "withdraw_route", _nothing)]),
    "rule-8-doubts": Mutation(94, "the new source", [(observation, "find_doubt", _nothing)]),
    "kill-waiter-last": Mutation(549, "which the log lacks", [(MariadbServer, "_kill_clients", _kill_in_any_order)]),
    "risk-in-last-poll": Mutation(13, "the new source", [(Observation, "was_last_seen_at_risk", False)]),
}


@contextmanager
def without(name):
    with ExitStack() as stack:
        for arguments in MUTATIONS[name].patches if name else ():
            stack.enter_context(patch.object(*arguments))
        yield
