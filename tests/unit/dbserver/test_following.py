"""Whether a replica has the transactions of its source, and only those."""

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.compare import has_committed, logged_gtids, new_foreign_gtids
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity

A, B = (f"{letter * 8}-0000-0000-0000-000000000000" for letter in "ab")


def mysql(executed, committing=""):
    return ServerGtids(GtidSet.parse(executed), GtidSet.parse(committing))


def mariadb(logged, applied=""):
    return ServerGtids(MariadbState.parse(logged), applied=MariadbState.parse(applied))


def test_mysql_transaction_that_is_committing_is_awaited_and_not_yet_had():
    goal = logged_gtids(mysql(f"{A}:1-4", f"{A}:5"))
    assert not has_committed(mysql(f"{A}:1-4", f"{A}:5"), ServerIdentity(2, B), goal)
    assert has_committed(mysql(f"{A}:1-5"), ServerIdentity(2, B), goal)


def test_mariadb_transaction_that_is_only_logged_is_not_yet_had():
    goal = MariadbState.parse("0-1-5")
    assert not has_committed(mariadb("0-1-5", "0-1-4"), ServerIdentity(2), goal)
    assert has_committed(mariadb("", "0-1-5"), ServerIdentity(2), goal)
    assert has_committed(mariadb("0-1-5"), ServerIdentity(1), goal)  # a former source has written it


def test_only_new_transactions_that_the_source_lacks_are_foreign():
    earlier, source = mysql(f"{A}:1-4,{B}:1"), mysql(f"{A}:1-6", f"{A}:7")
    assert not new_foreign_gtids(earlier, mysql(f"{A}:1-7,{B}:1"), source)
    assert str(new_foreign_gtids(earlier, mysql(f"{A}:1-7,{B}:1-2"), source)) == f"{B}:2"


def test_mariadb_replica_without_a_binlog_shows_another_source():
    earlier, source = mariadb("", "0-1-4"), mariadb("0-1-6")
    assert not new_foreign_gtids(earlier, mariadb("", "0-1-6"), source)
    assert str(new_foreign_gtids(earlier, mariadb("", "0-3-7"), source)) == "0-3-7"
