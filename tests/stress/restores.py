"""Restore a server to random times and GTIDs with `backup create`, `binlogs search` and `restore --into`, and compare
it with the source at that point. Every second point is also restored with `--table`. Between the points, `binlogs undo`
takes back large mistakes on the source. `make restores` runs many rounds, and the tests run a few.

Each command is killed at random moments, and then run again. Backups are taken under load. The node is down for the
first third of the points, so it receives those late and in large entries. It and the source are gone for the restores.

On MySQL, shorter runs with clones follow, one for each release that has them.
"""

import argparse
import json
import os
import random
import re
import shutil
import signal
import subprocess
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from support.jobs.archives import TINY_STORAGE, last_gtid, wait_gtids_archived
from support.killed_commands import Commands
from support.nodes.processes import NodeProcess
from support.object_stores.object_store import ObjectStore
from support.random_data.oracle import SYSTEM_SCHEMAS
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments, search_arguments, undo_arguments
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import status
from kingbus_node.demo.waiting import wait_until
from stress.clones import CLONE_RELEASES, Clones
from stress.restore_history import MISTAKEN_TABLE, History, State, differences, read_state, with_only

_BACKUP_EVERY = 7
_FEWEST_ROWS = 10
_BEFORE_ORDERS = 2  # small tables that are sure to be complete once a load has created shop.orders
_UNTIL_RESTART = ("report_user", "skip_replica_start", "skip_slave_start")  # read-only, and set for a clone's restart
_MARKS = ("kingbus_differs.", "kingbus_restore.")
_CHANGED_BY_RESTORE = ("gtid_", "event_scheduler")


class Point(NamedTuple):
    """The source's state at one moment.

    :param target: the restore option that selects it; empty if that is to be searched for
    :param time: the moment, or empty if the archive cannot know it
    :param mistake: the GTID of the DELETE that follows, if any, and its number of rows
    """

    state: State
    target: str
    time: str
    mistake: tuple[str, int] | None


class Restores:
    """A source with its history, and one server that is emptied for each restore."""

    _has_undos = True

    def __init__(self, pool: Pool, store: ObjectStore, flavor: Flavor, seed: int) -> None:
        self._pool = pool
        self._rng = random.Random(seed)
        self._archive = store.settings(url=f"s3://binlogs/restores-{flavor}")
        self._source = pool.server(SOURCE[flavor])
        self._history = History(self._source, random.Random(self._rng.random()))
        self._dba = dba = Dba(pool.directory / "dba", self._source.binaries, self._archive)
        self._commands = Commands(dba, random.Random(self._rng.random()), kills=(1, 1, 2))
        self._continued = 0

    def run(self, rounds: int, report: Report) -> None:
        """Run `rounds` restores. Raise AssertionError or Timeout at the first wrong one."""
        points = self._write_history(rounds, report)
        server = self._pool.server(SOURCE[self._source.flavor])
        for number, point in enumerate(points):
            target = point.target or f"--before-gtid={self._search(points[number:])}"
            report(f"{number + 1}: {target}{'' if point.target else ', as searched'}")
            self._restore(server, point.state, target)
            if number % 2 == 0:
                names = sorted(name for name in point.state if name.startswith("shop."))
                tables = self._rng.sample(names, self._rng.choice([1, 1, 3]))
                report(f"{number + 1}: only {', '.join(tables)}")
                self._restore(server, point.state, target, tables)
        report("killed: " + ", ".join(f"{count} x {name}" for name, count in sorted(self._commands.kills.items())))
        report(f"{self._continued} killed loads have continued with their complete tables")
        assert self._continued or rounds < 3

    def _restore(self, server: Server, state: State, target: str, tables: Sequence[str] = ()) -> None:
        """Empty the server, and restore all of `state` or only some tables."""
        _empty(server)
        settings, expected = _settings(server), with_only(tables, state, read_state(server)) if tables else state
        options = [target, *(f"--table={table}" for table in tables)]
        has_tables = not tables and self._kill_load(server, restore_arguments(server, *options))
        self._commands.run(restore_arguments(server, *options), "restore --table" if tables else "restore")
        if has_tables:
            kept = re.findall(r"Continuing the interrupted load: (\d+) of", self._commands.transcript)
            assert min(map(int, kept), default=0) >= _BEFORE_ORDERS, self._commands.transcript
            self._continued += 1
        restored = {name: part for name, part in read_state(server).items() if not name.startswith(_MARKS)}
        if tables and server.flavor is Flavor.MARIADB:  # it does not log the transactions that had only other tables
            restored["GTIDs"] = server.value("SELECT @@gtid_slave_pos")
        found = differences(expected, restored) + differences(settings, _settings(server))
        assert not found, "\n".join([*found, self._commands.transcript])
        assert (status(server), server.value("SELECT @@event_scheduler")) == (None, "OFF"), self._commands.transcript

    def _kill_load(self, server: Server, arguments: list[str]) -> bool:
        """Kill a restore when it has reached a table, and perhaps the server too. Return whether that has left an
        unfinished load with some complete tables.
        """
        table, crashes = self._rng.choice(["orders", "prices", "stock"]), self._rng.random() < 0.5
        with self._dba.start(arguments, subprocess.DEVNULL, subprocess.DEVNULL) as process:
            try:
                wait_until(lambda: _has_table(server, table), 120, f"the load of {table}", interval=0.01)
            finally:
                os.kill(process.pid, signal.SIGKILL)
        self._commands.kills["load SIGKILL"] += 1
        # The grant tables follow the triggers, and a server cannot start with half of them.
        if crashes and not server.sql("SHOW TRIGGERS FROM shop"):
            server.kill()
            server.start()
            self._commands.kills["loading server SIGKILL"] += 1
        if not (_has_table(server, "orders") and server.sql("SHOW DATABASES LIKE 'kingbus_restore'")):
            return False
        return json.loads(text(server.value("SELECT json FROM kingbus_restore.journal WHERE id = 2")))["gtids"] is None

    def _back_up(self) -> None:
        self._commands.run(backup_arguments(self._source))

    def _undo(self, node: NodeProcess) -> None:
        """Make a large mistake, change another column of its rows, and undo it while the clients write."""
        history = self._history
        prices, views = history.read_prices()
        with history.paused():
            history.make_large_mistake()
            gtid = last_gtid(self._source)
            views += history.view_prices()
            wait_gtids_archived(self._source, node)
        self._commands.run(undo_arguments(node, gtid, "--yes"), "undo")
        assert history.read_prices() == (prices, views), self._commands.transcript

    def _write_history(self, rounds: int, report: Report) -> list[Point]:
        source, history, points = self._source, self._history, []
        node = self._pool.node(source, {"archive": self._archive, "storage": TINY_STORAGE})
        with history.writing():
            for number in range(rounds):
                if number in (0, rounds // 3):
                    node.start()
                    with history.paused():
                        wait_gtids_archived(source, node)  # from now on the node records times
                if number % _BACKUP_EVERY == 0 or number == rounds - 1:
                    report(f"a backup before point {number + 1}")
                    self._back_up()
                if number == 0 and rounds >= 3:
                    node.kill()
                if node.running and self._has_undos:
                    report(f"an undo before point {number + 1}")
                    self._undo(node)
                history.change_definitions()
                points.append(self._mark_point(number, node))
            history.wait_commits()
        wait_gtids_archived(source, node)
        node.kill()
        source.kill()
        return points

    def _mark_point(self, number: int, node: NodeProcess) -> Point:
        source, history = self._source, self._history
        kind, rows = ("search", "gtid", "time")[number % 3], _FEWEST_ROWS + number
        history.wait_commits()
        if kind == "search":
            history.prepare_mistake(rows)
        with history.paused():
            has_time = source.flavor is Flavor.MYSQL or node.running
            if has_time and source.flavor is Flavor.MARIADB:
                wait_gtids_archived(source, node)  # MariaDB logs no commit times, so the time of arrival counts
            now = datetime.now(UTC).isoformat() if has_time else ""
            state = read_state(source)
            if kind == "search":
                history.make_mistake()
                return Point(state, "", now, (last_gtid(source), rows))
            by_gtid = self._rng.choice([f"--until-gtid={last_gtid(source)}", f"--before-gtid={last_gtid(source, 1)}"])
            return Point(state, f"--until={now}" if kind == "time" and now else by_gtid, now, None)

    def _search(self, points: list[Point]) -> str:
        """Search for the mistakes from the first of `points` on, and return the GTID of the first."""
        expected = [point.mistake for point in points if point.mistake]
        options = [f"--time={points[0].time}"] if points[0].time else []
        if self._source.flavor is Flavor.MARIADB:  # its binlog has only whole seconds
            options.append(f"--min-rows={expected[0][1]}")
        output = self._commands.run(search_arguments(MISTAKEN_TABLE, "--type=delete", *options, "-o", "json"))
        found = [(change["gtid"], change["rows"]) for change in json.loads(output)]
        assert found == expected, f"{options}: expected {expected}{self._commands.transcript}"
        return found[0][0]


class CloneRestores(Restores):
    """The same history with clones as its only backups, and a new server for each restore."""

    _has_undos = False  # they use no backup

    def __init__(self, pool: Pool, store: ObjectStore, release: str, seed: int) -> None:
        self._pool, self._rng = pool, random.Random(seed)
        self._clones = clones = Clones(pool, store, release, seed)
        self._archive, self._commands, self._source = clones.archive, clones.commands, clones.source()
        self._history = History(self._source, random.Random(self._rng.random()))

    def run(self, rounds: int, report: Report) -> None:
        points = self._write_history(rounds, report)
        for number, point in enumerate(points):
            target = point.target or f"--before-gtid={self._search(points[number:])}"
            report(f"{number + 1}: {target}")
            server = self._clones.server()
            settings = {name: value for name, value in _settings(server).items() if name not in _UNTIL_RESTART}
            self._clones.restore(server, target)
            after = {name: value for name, value in _settings(server).items() if name in settings}  # without plugins'
            found = differences(point.state, read_state(server)) + differences(settings, after)
            assert not found, "\n".join([*found, self._commands.transcript])
            assert (status(server), server.value("SELECT @@event_scheduler")) == (None, "OFF")
            assert not server.sql("SELECT * FROM performance_schema.persisted_variables"), self._commands.transcript
            server.kill()
            shutil.rmtree(server.data)
        report(f"killed: {dict(self._commands.kills)}")
        report("".join([f"{len(self._clones.refusals)} clones were refused", *self._clones.refusals]))

    def _back_up(self) -> None:
        self._clones.back_up(self._source)


def _has_table(server: Server, name: str) -> bool:
    where = f"table_schema = 'shop' AND table_name = '{name}'"
    return bool(server.sql(f"SELECT table_name FROM information_schema.tables WHERE {where}"))


def _empty(server: Server) -> None:
    """Remove all that a restore has left, which is much cheaper than starting a new server."""
    accounts = [
        f"DROP USER {text(user)}" for (user,) in server.sql("SELECT user FROM mysql.user WHERE user LIKE 'account%'")
    ]
    databases = [
        f"DROP DATABASE {text(name)}" for (name,) in server.sql("SHOW DATABASES") if name not in SYSTEM_SCHEMAS
    ]
    mysql = server.flavor is Flavor.MYSQL
    reset = ["RESET BINARY LOGS AND GTIDS"] if mysql else ["RESET MASTER", "SET GLOBAL gtid_slave_pos = ''"]
    server.sql(*databases, *accounts, *reset, "SET GLOBAL event_scheduler = ON")


def _settings(server: Server) -> State:
    """Return the global variables that a restore must leave as they were."""
    rows = server.sql("SHOW GLOBAL VARIABLES")
    return {text(name): value for name, value in rows if not text(name).startswith(_CHANGED_BY_RESTORE)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--method", choices=("dump", "clone"), help="default: both")
    parser.add_argument("--clone-rounds", type=int, default=10, help="for each release")
    parser.add_argument("--release", action="append", choices=CLONE_RELEASES, help="of the clones; default: all")
    args = parser.parse_args()
    if args.method == "clone" and args.flavor is not Flavor.MYSQL:
        parser.error("only MySQL has clones")
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the commands of a background job would ignore it
    log = progress_printer()
    runs = [] if args.method == "clone" else [(Restores, args.flavor, args.rounds)]
    if args.method != "dump" and args.flavor is Flavor.MYSQL:
        runs += [(CloneRestores, name, min(args.rounds, args.clone_rounds)) for name in args.release or CLONE_RELEASES]
    for kind, servers, rounds in runs:
        log(f"seed {args.seed}, {servers}, {rounds} restores{' of clones' if kind is CloneRestores else ''}")
        with temporary_pool("restores") as pool:
            store = ObjectStore(pool.directory / "store")
            try:
                kind(pool, store.start(), servers, args.seed).run(rounds, log)
            finally:
                store.stop()
        log(f"all is equal: {rounds} of {rounds}")


if __name__ == "__main__":
    main()
