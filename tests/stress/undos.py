"""``make undos``: make random mistakes and random later work, run `binlogs undo`, and compare the tables with a model.

A seed fixes the tables, the source's global time zone and sql_mode, and all statements. A refusal, a conflict and a dry
run must write nothing. A replica of the node must end with the source's bytes. `undo_twins` has the second part.
"""

import argparse
import itertools
import json
import random
import signal
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import chdir
from typing import NamedTuple

from support.jobs.archives import last_gtid
from support.random_data.dice import ZONES, Dice, install_named_zone
from support.random_data.schema import remove_schema
from support.random_data.session import RawSession
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, progress_printer, temporary_pool
from unit.cli.runner import kingbus

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import Dba, undo_arguments
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from stress import undo_model
from stress.undo_model import KEY, Change, Conflict, Tables
from stress.undo_twins import Twins
from stress.undo_workload import DATABASE, WITH_TRIGGERS, Table, Workload, missing

_REFUSED, _CONFLICTS = 3, 4
_OWNER = "owner"
"""An account that may not run BINLOG statements, like that of a managed source."""
_REFUSALS = {
    "ddl": (["TRUNCATE TABLE refused"], []),
    "statement": (["SET binlog_format = STATEMENT", "UPDATE refused SET n = n + 1", "SET binlog_format = ROW"], []),
    "row_image": (["SET binlog_row_image = MINIMAL", "DELETE FROM refused LIMIT 1", "SET binlog_row_image = FULL"], []),
    "table_changed": (["UPDATE refused SET n = n + 1"], ["ALTER TABLE refused MODIFY m INT AFTER id"]),
    "cascade": (
        [
            "CREATE TABLE dependent (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES refused (id) ON DELETE CASCADE)",
            "INSERT INTO dependent VALUES (1)",
            "DELETE FROM refused",
        ],
        [],
    ),
}
"""For each reason of a refusal, the statements that end with the mistake, and those that follow it."""


class Round(NamedTuple):
    """The way in which one mistake is made and undone."""

    transactions: int
    has_collisions: bool
    """Whether the later work may collide with the mistake."""
    by_table: bool = False
    as_owner: bool = False
    has_dry_run: bool = False
    is_repeated: bool = False


_FIRST_ROUNDS = (
    Round(1, has_collisions=False, has_dry_run=True, is_repeated=True),
    Round(1, has_collisions=True, is_repeated=True),
    Round(3, has_collisions=True, by_table=True),
    Round(2, has_collisions=True, as_owner=True),
)
"""Each seed starts with these, so that a short run has every option."""


def _random_round(dice: Dice) -> Round:
    return Round(
        dice.randint(1, 3),
        has_collisions=dice.chance(0.7),
        by_table=dice.chance(0.2),
        as_owner=dice.chance(0.3),
        has_dry_run=dice.chance(0.1),
        is_repeated=dice.chance(0.2),
    )


class Undos:
    """A source, a node and its replica. Each seed replaces the tables."""

    def __init__(self, pool: Pool, release: str, report: Report) -> None:
        self._report = report
        self._source, self._replica = pool.server(release), pool.server(release)
        for server in (self._source, self._replica):
            install_named_zone(server)
        privileges = "SELECT, INSERT, UPDATE, DELETE, TRIGGER, PROCESS, REPLICATION CLIENT"
        privileges += ", SLAVE MONITOR" if self._source.flavor is Flavor.MARIADB else ""
        self._source.sql(f"CREATE USER {_OWNER}", f"GRANT {privileges} ON *.* TO {_OWNER}")
        self._node = pool.node(self._source)
        replicate(self._replica, Upstream(self._node.port))
        self._dba = Dba(pool.directory / f"dba-{release}", self._source.binaries)
        self._transcript = ""
        self.seen: Counter[str] = Counter()
        """The row changes that were undone, and the conflicts and refusals of each kind."""

    def check(self, seed: int, rounds: int = len(_FIRST_ROUNDS), *, refusals: bool = True) -> None:
        """Check that many mistakes, and one of each kind that is refused. Raise AssertionError at a wrong result."""
        remove_schema(self._source, logged=True)
        self._dice = dice = Dice(seed, self._source, without=["zoned-columns"])
        self._source.sql(f"SET GLOBAL time_zone = '{dice.choice(ZONES)}', GLOBAL sql_mode = '{dice.global_mode()}'")
        with RawSession(self._source, logged=True) as session:
            self._workload = Workload(session, dice)
            further = (_random_round(dice) for _ in itertools.count())
            try:
                for number, way in enumerate(itertools.islice(itertools.chain(_FIRST_ROUNDS, further), rounds), 1):
                    self._report(f"seed {seed}, mistake {number}: {self._check_mistake(way)}")
                    self._check_replica()
                for reason in _REFUSALS if refusals else ():
                    if (reason, self._source.binaries.release.name) != ("cascade", "mysql-9.7"):  # which logs them
                        self._check_refusal(reason)
                self._check_replica()
            except Exception as error:
                (self._dba.directory / "statements.log").write_text(";\n".join(self._workload.statements))
                error.add_note(f"seed {seed}; statements.log has its SQL\n{self._transcript}")
                raise

    def _check_mistake(self, way: Round) -> str:
        dice, workload = self._dice, self._workload
        workload.fill()
        workload.rekeyed.clear()
        tables = [table for table in workload.written if not way.as_owner or self._suits_sql(table)]
        changes, gtids = [], []
        for _ in range(way.transactions):
            chosen = dice.sample(tables, len(tables) if way.transactions == 1 else len(tables) * 2 // 3)
            changes += workload.make_mistake(chosen, changes)
            gtids.append(last_gtid(self._source))
            workload.work_beside(changes)
            if way.has_collisions:
                workload.work_across(changes, 30 // way.transactions)
        dice.shuffle(gtids)
        (self._dba.directory / "my.cnf").write_text(f"[client]\nuser = {_OWNER if way.as_owner else 'root'}\n")
        arguments = [*gtids, *dice.choice([[], ["--batch-rows=7"]])]
        causes = {WITH_TRIGGERS[1]: WITH_TRIGGERS[0]}  # the rows of a trigger belong to its table
        names = sorted({change.table for change in changes})
        dice.shuffle(names)
        names = list(dict.fromkeys(causes.get(name, name) for name in names))
        conflicts = 0
        for group in (names[::2], names[1::2]) if way.by_table else (names,):
            selection = [f"--table={DATABASE}.{name}" for name in group] if way.by_table else []
            selected = [change for change in changes if causes.get(change.table, change.table) in group]
            conflicts += self._check_undo([*arguments, *selection], selected, has_dry_run=way.has_dry_run)
        if way.is_repeated:
            workload.work_across(changes, 10)
            self._run_without_effect([*arguments, "--skip-conflicts", "--yes"], 0)
        return f"{len(changes)} row changes in {len(names)} tables, {conflicts} conflicts; {way}"

    def _suits_sql(self, table: Table) -> bool:
        """Return whether SQL can undo all changes to a table: it runs triggers, and cannot spell all MySQL JSON."""
        has_json = any(kind.sql == "JSON" for kind in table.values.values())
        return table.name not in WITH_TRIGGERS and (self._dice.is_mariadb or not has_json)

    def _check_undo(self, arguments: list[str], changes: Sequence[Change], *, has_dry_run: bool = False) -> int:
        """Undo a mistake, if need be with --skip-conflicts. Return the number of conflicts."""
        expected = undo_model.undo(changes, self._workload.read(), self._workload.rekeyed)
        if has_dry_run:
            sql = self._run_without_effect([*arguments, "--dry-run"], _CONFLICTS if expected.conflicts else 0)
            assert expected.undone < len(changes) or all(change.table in sql for change in changes)
        arguments = [*arguments, "--yes", "-o", "json"]
        if expected.conflicts:
            result = json.loads(self._run_without_effect(arguments, _CONFLICTS))
            _assert_listed(result["conflict_rows"], expected.conflicts)
            arguments.append("--skip-conflicts")
        result = json.loads(self._run(arguments, 0))
        if expected.conflicts:
            saved = (self._dba.directory / result["saved_to"]).read_text()
            _assert_listed([row for row in map(json.loads, saved.splitlines()) if row["is_cause"]], expected.conflicts)
        _assert_equal(expected.tables, self._workload.read(), "the source")
        assert (result["rows"], result["conflicts"]) == (expected.undone, len(expected.conflicts))
        self.seen.update({"undone": expected.undone}, **Counter(conflict.kind for conflict in expected.conflicts))
        return len(expected.conflicts)

    def _check_refusal(self, reason: str) -> None:
        """Name a mistake that the binlog cannot give back, together with one that it can."""
        source, workload = self._source, self._workload
        (self._dba.directory / "my.cnf").write_text("[client]\nuser = root\n")
        workload.run(
            "DROP TABLE IF EXISTS dependent, refused",
            "CREATE TABLE refused (id INT PRIMARY KEY, n INT, m INT)",
            "INSERT INTO refused VALUES (1, 2, 3), (4, 5, 6)",
        )
        mistake, later = _REFUSALS[reason]
        workload.run(*mistake)
        gtids = [last_gtid(source)]
        workload.run(*later)
        before = workload.read()
        workload.make_mistake([workload.tables["coded"]], [])
        gtids.append(last_gtid(source))
        result = json.loads(self._run_without_effect([*gtids, "--yes", "--skip-conflicts", "-o", "json"], _REFUSED))
        assert result["reason"] == reason
        assert f"{DATABASE}.refused" in self._transcript
        assert "--spare HOST:PORT" in self._transcript
        if reason == "cascade":
            self._run([*gtids, "--yes", "--accept-cascades"], 0)
            _assert_equal(before, workload.read(), "the source")
            assert source.sql(f"SELECT * FROM {DATABASE}.refused") == [(1, 2, 3), (4, 5, 6)]
        self.seen[reason] += 1

    def _check_replica(self) -> None:
        wait_caught_up(self._source, self._replica)
        with RawSession(self._replica, logged=False) as session:
            _assert_equal(self._workload.read(), self._workload.read(session), "the replica")

    def _run_without_effect(self, arguments: Sequence[str], exit_code: int) -> str:
        """Run an undo that must neither change a table nor log a transaction."""
        tables, gtids = self._workload.read(), executed_gtids(self._source)
        output = self._run(arguments, exit_code)
        _assert_equal(tables, self._workload.read(), "the source")
        assert executed_gtids(self._source) == gtids
        return output

    def _run(self, arguments: Sequence[str], exit_code: int) -> str:
        """Run an undo, and return its standard output."""
        node, gtids = self._node, executed_gtids(self._source)
        wait_until(lambda: node.executed_gtids() == gtids, 90, "the node to have all", found=node.executed_gtids)
        with chdir(self._dba.directory):
            result = kingbus(*undo_arguments(node, *arguments))
        self._transcript = f"$ kingbus binlogs undo {' '.join(arguments)}\n{result.stderr[-8000:]}"
        if not isinstance(result.exception, SystemExit | None):
            raise result.exception
        assert result.exit_code == exit_code, f"exit code {result.exit_code}, expected {exit_code}"
        return result.stdout


def _assert_equal(expected: Tables, found: Tables, server: str) -> None:
    lines = []
    for name, rows in expected.items():
        absent, extra = missing(rows, found[name]), missing(found[name], rows)
        for row in absent:
            other = next((one for one in extra if one["tag"] == row["tag"]), None)
            values = other and {column: (row[column], other[column]) for column in row if row[column] != other[column]}
            lines.append(f"{name}, tag {row['tag']}: {f'(expected, found) {values}' if other else 'is missing'}"[:600])
        tags = {row["tag"] for row in absent}
        lines += [f"{name}, tag {row['tag']}: should not exist" for row in extra if row["tag"] not in tags]
    assert not lines, "\n".join([f"{server} differs", *lines])


def _assert_listed(listed: Sequence[Mapping[str, object]], conflicts: Collection[Conflict]) -> None:
    """Assert that the command lists each row in conflict once, by one of the keys that it had, and no other row."""
    for table in {row["table"] for row in listed} | {f"{DATABASE}.{conflict.table}" for conflict in conflicts}:
        found = [(row["key"].get(KEY), row["kind"]) for row in listed if row["table"] == table]
        expected = [conflict for conflict in conflicts if f"{DATABASE}.{conflict.table}" == table]
        keys = {key for key, _ in found}  # None stands for a key that is not `id`
        described = f"{table}: listed {found}, expected {[(set(one.keys), one.kind) for one in expected]}"
        assert len(found) == len(expected), described
        assert keys <= {None}.union(*(one.keys for one in expected)), described
        assert all(keys & {None, *one.keys} for one in expected), described


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=10, help="the number of seeds")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20), help="the first seed")
    parser.add_argument("--rounds", type=int, default=8, help="each seed's mistakes that a model judges")
    parser.add_argument("--accidents", type=int, default=9, help="each seed's mistakes that a twin judges")
    parser.add_argument("--release", choices=list(RELEASES), default="mysql-8.4")
    args = parser.parse_args()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the commands of a background job would ignore it
    log = progress_printer()
    seeds = range(args.seed, args.seed + args.seeds)
    if args.rounds:
        with temporary_pool("undos", lean=True) as pool:
            undos = Undos(pool, args.release, log)
            for seed in seeds:
                undos.check(seed, args.rounds, refusals=seed == args.seed)
        log("all is as the model says: " + ", ".join(f"{count} {kind}" for kind, count in undos.seen.most_common()))
    if args.accidents:
        with temporary_pool("undos", lean=True) as pool:
            twins = Twins(pool, args.release, log)
            for seed in seeds:
                twins.check(seed, args.accidents)
        log("all is as in the twins: " + ", ".join(f"{count} {kind}" for kind, count in twins.seen.most_common()))


if __name__ == "__main__":
    main()
