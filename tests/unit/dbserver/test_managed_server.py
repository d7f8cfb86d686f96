import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.access import Access, AccessMode
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.dbserver.facts.gtids import ServerGtids, parse_gtid_owned
from kingbus_node.dbserver.facts.semi_sync import SemiSync
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.managed.blockers import long_writes
from kingbus_node.dbserver.managed.requirements import promotion_blockers

A = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
B = "082d8abb-ffc3-11f1-9b29-02fc00000001"


@pytest.mark.parametrize(
    ("told", "meant"),
    [
        ("", ""),
        (f"{A}:7#12", f"{A}:7"),
        (f"{A}:7#12:8#130", f"{A}:7-8"),
        (f"{A}:7#12{B}:9#3", f"{A}:7,{B}:9"),  # a replica whose workers own GTIDs of two sources
        (f"{A}:7#12{A}:t:1#13", f"{A}:7:t:1"),
        (f"{B}:9#3,\n{A}:7#12", f"{A}:7,{B}:9"),
    ],
)
def test_gtid_owned_is_parsed_as_gtid_set(told: str, meant: str) -> None:
    assert str(parse_gtid_owned(told)) == ",".join(sorted(meant.split(",")))


def test_commit_awaiting_semi_sync_ack_is_not_reported_lost() -> None:
    """The log has a commit before the source gets the acknowledgement; long before, in a large commit group."""
    executed, waiting = GtidSet.parse(f"{A}:1-8"), parse_gtid_owned(f"{A}:10#31:9#30")
    gtids = ServerGtids(executed, waiting)
    assert not compare(gtids, GtidSet.parse(f"{A}:1-9")).missing()
    assert str(compare(gtids, GtidSet.parse(f"{A}:1-11")).missing()) == f"{A}:11"


@pytest.mark.parametrize(
    ("version", "privilege"), [("8.0.33", "SET_USER_ID"), ("8.1.0", "SET_USER_ID"), ("8.4.2-log", "SET_ANY_DEFINER")]
)
def test_definer_privilege_matches_mysql_version(version, privilege):
    assert Dialect(Flavor.MYSQL, version).definer_privilege == privilege


@pytest.mark.parametrize(
    ("value", "door"),
    [
        ("OFF", AccessMode.READ_WRITE),
        ("ON", AccessMode.READ_ONLY),
        ("NO_LOCK", AccessMode.READ_ONLY),
        ("NO_LOCK_NO_ADMIN", AccessMode.READ_ONLY),
    ],
)
def test_every_read_only_value_of_mariadb_12_is_understood(value, door):
    assert Access.of(Dialect.of("12.1.2-MariaDB"), {"read_only": value, "init_connect": ""}).mode is door


@pytest.mark.parametrize(("version", "refused"), [("10.5.8-MariaDB", True), ("10.5.9-MariaDB", False)])
def test_a_mariadb_without_slave_monitor_is_refused_by_its_version(version, refused):
    variables = Variables({"log_bin": "ON", "log_slave_updates": "ON"})
    root = Grants.parse(["GRANT ALL PRIVILEGES ON *.* TO `root`@`%`"])
    reasons = promotion_blockers(Dialect.of(version), variables, SemiSync(is_installed=True), root)
    assert list(reasons) == ([f"runs MariaDB {version}: expected 10.5.9 or newer"] if refused else [])


class Processes:
    """A server with these sessions, each an id, a user, an age and a statement."""

    def __init__(self, *sessions):
        self.sessions, self.queries = sessions, []

    def table(self, sql):
        self.queries.append(sql)
        if sql != "SHOW PROCESSLIST":
            return [{"ID": number, "statement": text} for number, _, _, text in self.sessions]
        return [
            {"Id": number, "User": user, "Host": "h:1", "Command": "Query", "Time": age, "State": ""}
            | {"Info": text and text[:100]}
            for number, user, age, text in self.sessions
        ]


def test_long_writes_are_named_oldest_first_and_without_their_text():
    server = Processes(
        ("1", "app", "90", "SELECT SLEEP(100)" + ", 1" * 50),
        ("2", "app", "1", "INSERT INTO t VALUES (1)"),
        ("3", "system user", "50", "UPDATE t SET v = 1"),
        ("4", "dba", "7", "/* by hand */\n alter user x identified by 'secret'"),
        ("5", "app", "40", "UPDATE t SET v = 2"),
        ("6", "app", "300", None),
        ("7", "app", "60", "WITH old AS (SELECT 1) SELECT * FROM old FOR UPDATE"),
    )
    assert long_writes(server, 2) == (
        "session 5 (app@h:1), UPDATE running for 40 s and session 4 (dba@h:1), ALTER running for 7 s"
    )
    assert server.queries == ["SHOW PROCESSLIST"]


@pytest.mark.parametrize(
    "start",
    [
        "-- nightly job\n",
        "# nightly job\n",
        "/*!50000 ",
        "WITH old AS (SELECT id FROM t) ",
        "SET STATEMENT max_statement_time = 0 FOR ",
        f"/* {'longer than SHOW PROCESSLIST shows ' * 5} */ ",
        f"WITH old AS (SELECT {'id, ' * 50} id FROM t) ",
        " " * 97,
    ],
)
def test_long_write_is_seen_behind_comments_and_a_with_clause(start):
    server = Processes(("5", "app", "40", f"{start}DELETE FROM t"))
    assert long_writes(server, 2) == "session 5 (app@h:1), DELETE running for 40 s"
