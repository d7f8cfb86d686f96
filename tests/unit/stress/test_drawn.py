"""The draws of ``make failover ARGS=--random``, and how it reads advice."""

import itertools

from stress.drawn.draw import draw, known_fault
from stress.drawn.faults import FAULTS
from stress.drawn.risks import RISKS
from stress.drawn.settings import available
from stress.drawn.work import WORK
from support.failover.administrator import advised_commands
from support.failover.testbed import MARIADB


def draws_that_run(seeds):
    draws = (draw(seed, MARIADB) for seed in range(seeds))
    return [drawn for drawn in draws if not known_fault(drawn, MARIADB)]


def test_every_pair_of_draws_runs_except_known_faults():
    settings, product = available(MARIADB), itertools.product
    missing = {*product(settings, WORK), *product([*settings, *WORK], FAULTS)}
    for drawn in draws_that_run(2000):
        missing -= {*itertools.combinations([*drawn.settings, *drawn.work, drawn.fault], 2)}
    assert missing == {("accounts", "cut-off"), ("accounts", "frozen")}


def test_every_risk_runs_in_each_variant_and_with_each_fault():
    missing = {(name, other) for name, risk in RISKS.items() for other in (*risk.variants, *FAULTS)}
    for drawn in draws_that_run(1000):
        missing -= {*drawn.risks.items(), *itertools.product(drawn.risks, [drawn.fault])}
    assert not missing


def test_only_complete_advice_that_loses_nothing_is_followed():
    text = (
        "See `kingbus source primary`. Run `kingbus source promote --accept-loss`, `kingbus source switch HOST:PORT`, "
        "`kingbus source rejoin --rewind`, or `kingbus replicas verify db2:3306\n  --clear-mark`"
    )
    assert advised_commands(text) == ["replicas verify db2:3306 --clear-mark"]
