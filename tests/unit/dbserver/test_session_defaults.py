"""A candidate's settings that would change what applications do after a failover."""

import pytest

from kingbus_node.dbserver.session_defaults import differing_session_defaults

SOURCE = {"time_zone": "SYSTEM", "system_time_zone": "UTC", "sql_mode": "", "init_connect": "", "tx_isolation": "X"}


@pytest.mark.parametrize(
    ("changes", "names"),
    [
        ({"time_zone": "+05:30", "sql_mode": "ANSI_QUOTES"}, ["time_zone", "sql_mode"]),
        ({"system_time_zone": "CET"}, ["time_zone"]),
        ({"time_zone": "+00:00", "system_time_zone": "CET"}, []),
        ({"transaction_isolation": "X"}, []),  # a name that only the newer release has
    ],
)
def test_only_effective_differences_are_named(changes, names):
    assert differing_session_defaults(SOURCE, SOURCE | changes) == names
