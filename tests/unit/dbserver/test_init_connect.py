"""MariaDB's fence in front of the DBA's own init_connect."""

import pytest

from kingbus_node.dbserver.init_connect import FENCE_INIT_CONNECT, fenced, own_statements, wants_scheduler


@pytest.mark.parametrize("scheduler", [False, True])
@pytest.mark.parametrize("own", ["", "SET NAMES utf8mb4", " /* x */ SET @a = ';'; SET @b = 'SIGNAL'", "DO 1;\nDO 2\n"])
def test_fence_keeps_own_statements_and_is_a_fence_to_earlier_releases(own, scheduler):
    value = fenced(own, scheduler=scheduler)
    assert value.startswith("SIGNAL")
    assert (own_statements(value), wants_scheduler(value)) == (own, scheduler)
    assert fenced(value, scheduler=scheduler) == value


def test_server_without_own_statements_keeps_the_released_line():
    assert fenced("", scheduler=False) == FENCE_INIT_CONNECT


@pytest.mark.parametrize(
    "fence",
    [
        "SIGNAL SQLSTATE '08004'",
        "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'it''s closed; wait'",
        f"SIGNAL SQLSTATE '08004'; {FENCE_INIT_CONNECT}",
    ],
)
def test_fence_that_was_set_by_hand_is_lifted_too(fence):
    assert own_statements(fence) == ""
    assert own_statements(f"{fence}; SET NAMES utf8mb4") == "SET NAMES utf8mb4"
