"""python-mysql-replication, which cannot read compressed events, gets every row, because the node unpacks them."""

from contextlib import closing
from dataclasses import dataclass

import pytest
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.event import XidEvent
from pymysqlreplication.row_event import RowsEvent, TableMapEvent
from support.clients.passthrough import ONE_WORKER
from support.failover.testbed import MARIADB, MYSQL
from support.manual.compatibility import name_of

from clients.filtered_shop import FILTER, FilteredShop, compress
from clients.programs import python_mysql_replication
from clients.recipes import set_user
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.filterwarnings("ignore:'db' is deprecated:DeprecationWarning")  # the library's use of PyMySQL

USERS = {"everything": {}, "filtered": {"tables": FILTER}}
STMT_END_F = 1


@dataclass(frozen=True)
class Step:
    """An event's rows, and the position that the library reports after it."""

    file: str
    position: int
    rows: list[tuple[str, int, str]]
    in_statement: bool
    """The position is between a Table_map and its rows, where no server lets the library resume."""
    commits: bool


def read(port, user, **start):
    """Read to the end of the log."""
    login = {"host": "127.0.0.1", "port": port, "user": user, "password": REPLICATION_PASSWORD, "ssl_disabled": True}
    options = {"resume_stream": True, "verify_checksum": True, "filter_non_implemented_events": False}
    steps, in_statement = [], False
    with closing(BinLogStreamReader(login, 5405, **options, **start)) as stream:
        for event in stream:
            rows = []
            if isinstance(event, TableMapEvent):
                in_statement = True
            elif isinstance(event, RowsEvent):
                in_statement = not event.flags & STMT_END_F
                images = [row.get("after_values") or row["values"] for row in event.rows]
                rows = [(event.table, image["id"], image["item"]) for image in images]
            steps.append(Step(stream.log_file, stream.log_pos, rows, in_statement, isinstance(event, XidEvent)))
    return steps


def rows_of(steps):
    return [row for step in steps for row in step.rows]


class CompressedLog:
    """A node with a file of compressed transactions, and the arguments with which the library reads that file."""

    def __init__(self, pool, release):
        self.source = source = pool.server(
            release, {"binlog-row-metadata": "FULL", "loose-log-bin-compress-min-len": 10}
        )
        self.node = pool.node(source, ONE_WORKER)
        for user, settings in {**USERS, "copier": {"keep_table_ids": True}}.items():
            set_user(self.node, {"user": user, "password_file": "password", **settings})
        shop = FilteredShop(source)
        source.sql("TRUNCATE shop.orders", "TRUNCATE shop.card_numbers", "FLUSH BINARY LOGS")
        self.file = source.binary_logs()[-1]
        self.starts = {
            "position": {"log_file": self.file, "log_pos": 4},
            "gtid": {"auto_position": executed_gtids(source), "is_mariadb": source.flavor is Flavor.MARIADB},
        }
        source.sql(
            compress(source),
            *shop.mixed_transaction(rows=3),
            shop.insert("payroll.salaries", 20),
            shop.hidden_ddl(),
            shop.insert("shop.orders", 500),  # several rows events
            "ALTER TABLE shop.orders ADD COLUMN note INT AFTER id",
            *shop.mixed_transaction(rows=3),
        )
        wait_until(lambda: self.node.executed_gtids() == executed_gtids(source), 90, "the node to catch up")
        events = source.sql(f"SHOW BINLOG EVENTS IN '{self.file}'")
        self._payloads = [(start, end) for _, start, kind, _, end, _ in events if kind == "Transaction_payload"]
        self._boundaries = {start for _, start, *_ in events} | {events[-1][4]}

    def can_resume_at(self, step):
        """Return whether the position is one at which the source lets a reader resume, or one in a payload."""
        if any(start <= step.position <= end for start, end in self._payloads):
            return True
        return step.position in self._boundaries and not step.in_statement


@pytest.fixture(scope="module", params=[MYSQL, MARIADB])
def log(request, module_pool):
    return CompressedLog(module_pool, request.param)


@pytest.mark.parametrize("by", ["position", "gtid"])
def test_control_library_sees_no_rows_in_the_sources_own_bytes(log, by):
    steps = read(log.node.port, "copier", **log.starts[by])
    assert steps[-1].position == log.source.sql("SHOW BINARY LOGS")[-1][1]
    assert rows_of(steps) == []


@pytest.mark.parametrize("by", ["position", "gtid"])
@pytest.mark.parametrize("user", USERS)
def test_library_gets_every_row_of_compressing_source(log, user, by, works):
    tables = ["shop.orders", *(["shop.card_numbers", "payroll.salaries"] if user == "everything" else [])]
    expected = {
        (table.partition(".")[2], key): item
        for table in tables
        for key, item in log.source.sql(f"SELECT id, item FROM {table}")
    }
    rows = rows_of(read(log.node.port, user, **log.starts[by]))
    assert {(table, key): item for table, key, item in rows} == expected
    assert len(rows) == len(set(rows))
    works(str(python_mysql_replication()), "a compressing source", name_of(log.source))


@pytest.mark.parametrize("by", ["position", "gtid"])
@pytest.mark.parametrize("user", USERS)
def test_library_resumes_from_every_position_without_losing_rows(log, user, by):
    """After a commit it gets exactly the remaining rows. Elsewhere, rows of the current transaction may be repeated."""
    steps = read(log.node.port, user, **log.starts[by])
    assert sum(step.commits for step in steps) >= 4
    rows_from, committed = {}, 0
    for count, step in enumerate(steps, 1):
        committed = count if step.commits else committed
        if step.file != log.file or not log.can_resume_at(step):
            assert not step.commits, step
            continue
        if step.position not in rows_from:
            rows_from[step.position] = rows_of(read(log.node.port, user, log_file=step.file, log_pos=step.position))
        resumed, least, most = rows_from[step.position], rows_of(steps[count:]), rows_of(steps[committed:])
        assert len(least) <= len(resumed) <= len(most), step
        assert resumed == most[len(most) - len(resumed) :], step
