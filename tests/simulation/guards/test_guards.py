"""The tool finds the guards of a small module, and tells which of them its trials notice."""

import pytest

from .syntax import Switches
from .trials import Verdict, judge, measure

MODULE = """
def check_amount(amount):
    if amount < 0:
        raise ValueError

def pay(amount):
    check_amount(amount)
    if amount > 100:
        amount = 100
    return None if amount else "nothing to pay"

def count_down(number):
    while True:
        if not number:
            return True
        number = max(0, number - 1)
"""


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")  # other tests leave threads behind
def test_each_guard_gets_its_verdict(tmp_path):
    path = tmp_path / "shop.py"
    path.write_text(MODULE)
    switches = Switches("shop")
    module = {}
    switches.execute(path, module)
    trials = [
        measure(switches, "zero", lambda: module["pay"](0) == "nothing to pay"),
        measure(switches, "count", lambda: module["count_down"](3)),
    ]
    assert {guard.name: judge(switches, guard, trials, 60) for guard in switches.guards} == {
        "shop.py check_amount: if amount < 0": (Verdict.NOT_TRIGGERED, ""),
        "shop.py pay: check_amount()": (Verdict.PASSES, ""),
        "shop.py pay: if not amount": (Verdict.FAILS, "zero"),
        "shop.py count_down: if not number": (Verdict.HANGS, "count"),
    }
    assert measure(switches, "broken", lambda: False) is None
