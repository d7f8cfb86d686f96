"""The decision whether a filtered user's account on the source could read the binlog, from rows of SHOW GRANTS."""

import pytest

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.serve.passthrough.binlog_access import ReadsBinlogError, check_grants

MYSQL = Dialect.of("8.4.2")
HARMLESS = Grants.parse(["GRANT RELOAD, REPLICATION CLIENT ON *.* TO `cdc`@`%`"])
UNKNOWN_FORM = Grants.parse(["ALLOW EVERYTHING FOR cdc"])


@pytest.mark.parametrize("readings", [[], [UNKNOWN_FORM], [HARMLESS, UNKNOWN_FORM]])
def test_grants_that_are_not_understood_are_refused(readings):
    with pytest.raises(ReadsBinlogError, match="does not show whether"):
        check_grants(readings, MYSQL)


def test_replication_client_reads_the_binlog_only_on_mariadb():
    check_grants([HARMLESS], MYSQL)
    with pytest.raises(
        ReadsBinlogError, match=r"Revoke REPLICATION CLIENT ON \*\.\* from `cdc`@`%`, and reconnect"
    ) as caught:
        check_grants([HARMLESS], Dialect.of("10.4.34-MariaDB"))
    assert caught.value.remedy == "Revoke REPLICATION CLIENT ON *.* from `cdc`@`%`"


def test_partial_revoke_does_not_make_all_privileges_harmless():
    rows = ["GRANT ALL PRIVILEGES ON *.* TO `cdc`@`%`", "REVOKE ALL PRIVILEGES ON `mysql`.* FROM `cdc`@`%`"]
    with pytest.raises(ReadsBinlogError, match="Revoke ALL PRIVILEGES"):
        check_grants([Grants.parse(rows)], MYSQL)
