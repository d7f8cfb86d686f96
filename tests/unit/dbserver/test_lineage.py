"""A candidate's GTIDs tell a copy of the source from a server of another topology."""

import pytest

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.lineage import Lineage, trace_lineage
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity

SOURCE, OWN, OTHER = (f"{digit * 8}-0000-0000-0000-000000000000" for digit in "123")


def lineage(traits: str) -> Lineage:
    return Lineage(is_shared="shared" in traits, has_own="own" in traits, has_foreign="foreign" in traits)


@pytest.mark.parametrize(
    ("executed", "traits"),
    [
        ("", ""),
        (f"{SOURCE}:1-5", "shared"),
        (f"{SOURCE}:1-5,{OWN}:1-2", "shared"),
        (f"{SOURCE}:1-5,{OWN}:1-3", "shared own"),
        (f"{SOURCE}:1-11", "shared foreign"),
        (f"{OTHER}:1", "foreign"),
    ],
)
def test_lineage_on_mysql(executed, traits):
    source = ServerGtids(GtidSet.parse(f"{SOURCE}:1-10,{OWN}:1-2"))
    assert trace_lineage(ServerGtids(GtidSet.parse(executed)), ServerIdentity(2, OWN), source) == lineage(traits)


@pytest.mark.parametrize(
    ("logged", "applied", "traits"),
    [
        ("", "", ""),
        ("0-1-5", "0-1-5", "shared"),
        ("", "7-9-3", "shared"),  # the source has this domain only from its dump
        ("0-1-5,0-2-6", "0-1-5", "shared own"),
        ("0-2-6", "", "own"),
        ("", "0-1-11", "foreign"),
        ("0-1-5,4-3-1", "0-1-5", "shared"),  # the source may have deleted this domain
    ],
)
def test_lineage_on_mariadb(logged, applied, traits):
    source = ServerGtids(MariadbState.parse("0-1-10"), applied=MariadbState.parse("7-9-4"))
    server = ServerGtids(MariadbState.parse(logged), applied=MariadbState.parse(applied))
    assert trace_lineage(server, ServerIdentity(2), source) == lineage(traits)
