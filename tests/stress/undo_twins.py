"""The part of ``make undos`` that undoes everyday accidents, and compares the database with a twin that never had them.

1. After exit code 0, the database equals its twin, except for a row that was skipped.
2. A refusal, a conflict and a second run change nothing, and log nothing.
3. Only a doubtful migration may be refused for good. Where the binlog lacks rows, the refusal must name --spare.
4. After a refusal or a conflict, the next command is the one that Kingbus has printed.
"""

import json
import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import chdir, suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple

from click.testing import Result
from support.jobs.archives import last_gtid, wait_gtids_archived
from support.jobs.undo_site import advised_undo
from support.random_data.dice import Dice
from support.random_data.oracle import Contents, differences
from support.random_data.schema import remove_schema
from support.random_data.session import RawSession
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report
from unit.cli.runner import kingbus

from kingbus_node.demo.dba import Dba, backup_arguments, undo_arguments
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from stress.undo_application import (
    DOUBTFUL,
    HARMLESS,
    KEY_SHIFT,
    LOGGING,
    PLAIN,
    RETYPING,
    TRIGGERED,
    WRONG_COLUMNS,
    Accident,
    Application,
    tables_for,
)

_REFUSED, _CONFLICTS = 3, 4
_COMMAND_SECONDS = 240
_START_SECONDS = 1  # of a new process
_DDL = (Accident.TRUNCATE, Accident.DROP)
_SEARCHED_TYPES = {
    Accident.UPDATE: "update",
    Accident.ORM: "update",
    Accident.RELEASE: "update",
    Accident.DELETE: "delete",
    Accident.CASCADE: "delete",
}


class Scenario(NamedTuple):
    accident: Accident
    table: str
    logging: str = "row"
    transactions: int = 1
    migrations: Sequence[str] = ()
    by_search: bool = False
    has_conflict: bool = False
    is_killed: bool = False

    @property
    def may_need_spare(self) -> bool:
        lacks_rows = self.logging != "row" or self.accident in (Accident.CASCADE, Accident.NEW_KEY, *_DDL)
        return lacks_rows or any(change in (*RETYPING, *DOUBTFUL) for change in self.migrations)

    @property
    def may_be_refused(self) -> bool:
        return any(change in DOUBTFUL for change in self.migrations)


def _random_scenario(dice: Dice) -> Scenario:
    accident = dice.deal("accidents", list(Accident))
    migrations = dice.sample(HARMLESS, dice.choice([0, 1, 3]))
    is_doubtful = accident is not Accident.DROP and accident is not Accident.ORM and dice.chance(0.15)
    return Scenario(
        accident,
        dice.choice(tables_for(accident)),
        dice.deal("logging", ["row", "mixed", *LOGGING]),
        transactions=1 if accident in _DDL else dice.randint(1, 3),
        migrations=[dice.choice(DOUBTFUL)] if is_doubtful else migrations,
        by_search=accident in _SEARCHED_TYPES and dice.chance(0.4),
        has_conflict=accident is not Accident.DROP and not is_doubtful and dice.chance(0.4),
        is_killed=dice.chance(0.4),
    )


class Twins:
    """A source, a node with an archive, and a spare server. Each scenario has its own database."""

    def __init__(self, pool: Pool, release: str, report: Report) -> None:
        self._report = report
        self._source, self._spare = pool.server(release), pool.server(release)
        self._source.sql("CREATE DATABASE first")
        (self._source.directory / "bucket").mkdir()
        archive = {"url": f"file://{self._source.directory}/bucket", "interval": "100ms"}
        self._node = pool.node(self._source, {"archive": archive})
        self._dba = Dba(pool.directory / f"twins-{release}", self._source.binaries, archive)
        self._transcript = ""
        self._seconds = 1.0  # seconds of the last undo that has changed rows
        self.seen: Counter[str] = Counter()
        """The accidents that were undone, and what happened on the way."""

    def check(self, seed: int, scenarios: Sequence[Scenario] | int) -> None:
        """Check those scenarios, or that many random ones. Raise AssertionError at a wrong result."""
        remove_schema(self._source, logged=True)
        self._dice = dice = Dice(seed, self._source)
        if isinstance(scenarios, int):
            scenarios = [_random_scenario(dice) for _ in range(scenarios)]
        with RawSession(self._source, logged=True) as session:
            apps = [Application(session, dice, f"app{seed}_{n}", one.logging) for n, one in enumerate(scenarios)]
            assert self._run(backup_arguments(self._source)).exit_code == 0, self._transcript
            for app, scenario in zip(apps, scenarios, strict=True):
                self._app, self._transcript = app, ""
                try:
                    self._check_scenario(scenario)
                except Exception as error:
                    (self._dba.directory / "statements.log").write_text(";\n".join(app.statements))
                    error.add_note(f"seed {seed}, {scenario}; statements.log has its SQL\n{self._transcript}")
                    raise
                self._report(f"seed {seed}, {app.name}: {scenario}")

    def _check_scenario(self, scenario: Scenario) -> None:
        app = self._app
        app.work()
        _assert_same(app.read(app.twin), app.read(app.name), "the twins differ before the mistake")
        arguments = [*self._make_mistakes(scenario), *self._column_options(scenario)]
        app.work()
        if scenario.accident in (Accident.UPDATE, Accident.ORM) and scenario.table != TRIGGERED:
            app.repair(scenario.table)
        if scenario.accident is Accident.ORM:  # or there might be no conflict
            app.save_all(scenario.table)
        if scenario.migrations:
            app.migrate(scenario.table, scenario.migrations)
            app.work()
        assert app.read(app.name) != app.read(app.twin), "the mistake has changed nothing"
        key = app.collide(scenario.table) if scenario.has_conflict else None
        arguments += ["--batch-rows=2"] if scenario.is_killed else []
        is_killed = scenario.is_killed and key is None
        arguments = undo_arguments(self._node, *arguments, "--config=kingbus.yaml", "--yes", "-o", "json")
        result = self._undo(arguments, is_killed=is_killed and not scenario.may_need_spare)
        if result["action"] == "refused" and scenario.may_need_spare and (advice := advised_undo(result["stderr"])):
            assert "--spare" in advice, "the refusal does not name --spare"
            arguments = [f"127.0.0.1:{self._spare.port}" if word == "HOST:PORT" else word for word in advice]
            result = self._undo(arguments, is_killed=is_killed)
            self.seen["with --spare"] += 1
        if result["action"] == "refused":
            assert scenario.may_be_refused, "the undo was refused"
            self.seen["refused"] += 1
            return
        if scenario.accident is Accident.ORM:
            assert result["suggested_options"], "the conflicts do not suggest --keep-column"
            arguments = advised_undo(result["stderr"])
            result = self._undo(arguments, is_killed=is_killed)
        if key is not None:
            self._resolve(scenario, key, arguments, result)
        else:
            assert result["action"] != "conflicts", "no later work is in the way"
        app.work()
        assert self._undo(arguments)["action"] == "unchanged", "a second run must find nothing to do"
        self.seen[scenario.accident] += 1

    def _make_mistakes(self, scenario: Scenario) -> list[str]:
        """Make the mistakes, with other work between them. Return the arguments that select them."""
        app, gtids = self._app, []
        start = _next_second() if scenario.by_search else ""
        # A search tells right updates from wrong ones only by their columns, which only whole rows show.
        has_updates = not scenario.by_search or (scenario.accident is Accident.RELEASE and scenario.logging == "row")
        for _ in range(scenario.transactions):
            app.make_mistake(scenario.accident, scenario.table)
            gtids.append(last_gtid(self._source))
            if has_updates:
                app.work()
            else:
                app.add_rows()
                app.delete_elsewhere(scenario.table)
        if not scenario.by_search:
            return self._dice.sample(gtids, len(gtids))
        changes = [f"--table={app.name}.{scenario.table}", f"--type={_SEARCHED_TYPES[scenario.accident]}"]
        return [*changes, f"--time={start}", f"--until={_next_second()}"]

    def _column_options(self, scenario: Scenario) -> list[str]:
        prefix = self._dice.choice(["", f"{self._app.name}.{scenario.table}."])
        if scenario.accident is Accident.RELEASE:
            return [f"--column={prefix}{column}" for column in WRONG_COLUMNS]
        return []

    def _resolve(self, scenario: Scenario, key: int, arguments: list[str], result: dict[str, Any]) -> None:
        """Check the report of a conflict, and then skip that row or remove the cause."""
        app = self._app
        assert result["action"] == "conflicts", f"the write to row {key} is no conflict"
        listed = [row["key"]["id"] for row in result["conflict_rows"] if row["table"] == f"{app.name}.{scenario.table}"]
        assert {one % KEY_SHIFT for one in listed} == {key}, f"{listed} is not {key}"
        # On a spare server, a delete and an insert look like a new key, of which no half may be skipped.
        if scenario.table == PLAIN and not (scenario.accident is Accident.SCRIPT and scenario.may_need_spare):
            app.accept(key)
            result = self._undo(advised_undo(result["stderr"]), is_killed=scenario.is_killed)
            saved = (self._dba.directory / result["saved_to"]).read_text().splitlines()
            assert {json.loads(line)["key"]["id"] for line in saved} == {key}
        else:
            app.withdraw(scenario.table, key)
            result = self._undo(arguments, is_killed=scenario.is_killed)
        assert result["action"] in ("undone", "unchanged")
        self.seen["conflicts"] += 1

    def _undo(self, command: Sequence[str], *, is_killed: bool = False) -> dict[str, Any]:
        """Run an undo, and check what its exit code promises. Return its JSON and, as "stderr", its messages."""
        app = self._app
        before, gtids = app.read(app.name), executed_gtids(self._source)
        for has_written in (False, True) if is_killed else ():
            self._kill(command, after_a_write=has_written)
            now, twin = app.read(app.name), app.read(app.twin)
            for subject in now.keys() & twin.keys() - before.keys():
                assert now[subject] == twin[subject], f"{subject} has appeared before it was complete"
        started = time.monotonic()
        done = self._run(command)
        assert done.exit_code in (0, _REFUSED, _CONFLICTS), f"exit code {done.exit_code}"
        result = json.loads(done.stdout) | {"stderr": done.stderr}
        assert done.exit_code == {"refused": _REFUSED, "conflicts": _CONFLICTS}.get(result["action"], 0)
        if done.exit_code == 0:
            _assert_same(app.read(app.twin), app.read(app.name), "the database differs from its twin")
        if result["action"] == "undone":
            self._seconds = time.monotonic() - started
        elif done.exit_code != 0 or not is_killed:
            _assert_same(before, app.read(app.name), "the database has changed")
            assert executed_gtids(self._source) == gtids, "a transaction was logged"
        return result

    def _kill(self, command: Sequence[str], *, after_a_write: bool) -> None:
        """Start a command, and end it at a random moment, or soon after its first transaction."""
        gtids, share = executed_gtids(self._source), self._dice.random()
        number = self._dice.choice([signal.SIGKILL, signal.SIGKILL, signal.SIGINT])
        process = self._dba.start(command, subprocess.DEVNULL, subprocess.DEVNULL)

        def is_due() -> bool:
            return not after_a_write or process.poll() is not None or executed_gtids(self._source) != gtids

        try:
            wait_until(is_due, _COMMAND_SECONDS, "the first transaction", interval=0.02)
            with suppress(subprocess.TimeoutExpired):
                process.wait(share * (0.05 if after_a_write else _START_SECONDS + self._seconds))
            if process.poll() is None:
                os.killpg(process.pid, number)
                self.seen["killed"] += 1
            self._transcript += f"a run that was to get {number.name} ended with {process.wait(_COMMAND_SECONDS)}\n"
        finally:
            process.kill()
        lock = "SELECT IS_FREE_LOCK('kingbus_undo')"
        wait_until(lambda: self._source.value(lock) == 1, _COMMAND_SECONDS, "its last statement to end")

    def _run(self, command: Sequence[str]) -> Result:
        """Run a command in this process, which saves most of its time."""
        wait_gtids_archived(self._source, self._node)
        path = os.pathsep.join([str(self._source.binaries.dump.parent), *os.get_exec_path()])
        with chdir(self._dba.directory):
            result = kingbus(*command, PATH=path)
        self._transcript += f"$ kingbus {' '.join(command)}\n{result.stderr[-3000:]}"
        if not isinstance(result.exception, SystemExit | None):
            raise result.exception
        return result


def _next_second() -> str:
    """Return a time that is clear of all commits before and after the call. MariaDB logs only whole seconds."""
    second = int(time.time()) + 1
    wait_until(lambda: time.time() > second + 1, 60, "the clock to advance")
    return datetime.fromtimestamp(second, UTC).isoformat()


def _assert_same(expected: Contents, found: Contents, problem: str) -> None:
    lines = [f"{subject.name}, {subject.aspect}: {text}" for subject, text in differences(expected, found).items()]
    assert not lines, "\n".join([problem, *lines])
