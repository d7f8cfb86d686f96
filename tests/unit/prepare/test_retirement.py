"""The edit of the configuration with which ``kingbus candidates retire`` ends."""

import pytest

from kingbus_node.jobs.changes.candidates.retired_server import remove_server
from kingbus_node.util.addresses import Address


@pytest.mark.parametrize(
    ("endpoints", "candidates", "retired", "source", "expected"),
    [
        (["db1"], ["db2:3306", "db3"], "db3", "db1", (["db1"], ["db2:3306"])),
        (["db1"], ["db2", "db3"], "db1", "db3", (["db3:3306"], ["db2"])),
        (["db1", "db2"], ["db1:3306", "db1:3307"], "db1", "db2", (["db2"], ["db1:3307"])),
        ("db1, db2", "db3,db4", "db3", "db1", (["db1", "db2"], ["db4"])),
    ],
    ids=["candidate", "only-endpoint", "in-both-lists", "lists-as-text"],
)
def test_retired_server_leaves_both_lists_and_an_endpoint_remains(endpoints, candidates, retired, source, expected):
    section = {"endpoints": endpoints, "failover": {"candidates": candidates}}
    remove_server(section, Address(retired, 3306), Address(source, 3306))
    assert (section["endpoints"], section["failover"]["candidates"]) == expected
