"""Restore a server to random times and GTIDs with `backup create`, `binlogs search` and `restore --into`, and compare
it with the source at that point. `make restores` runs many rounds, and the tests run a few.

Each command is killed at random moments, and then run again. Backups are taken under load. The node is down for the
first third of the points, so it receives those late and in large entries. It and the source are gone for the restores.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import subprocess
import time
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

from support.servers.archives import TINY_STORAGE, last_gtid, wait_gtids_archived
from support.servers.chain import SOURCE
from support.servers.fixtures import Pool
from support.servers.long_runs import Report, progress_printer, temporary_pool
from support.servers.nodes import NodeProcess
from support.servers.object_store import ObjectStore

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments, search_arguments
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import status
from kingbus_node.demo.waiting import wait_until
from stress.restore_history import MISTAKEN_TABLE, History, State, differences, read_state

_TIMEOUT = 120
_BACKUP_EVERY = 7
_FEWEST_ROWS = 10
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


class Commands:
    """Runs commands, and kills them at random moments first."""

    def __init__(self, dba: Dba, rng: random.Random) -> None:
        self._dba = dba
        self._rng = rng
        self._longest: dict[str, float] = {}
        self.kills: Counter[str] = Counter()
        """The signals that reached a running command, by command and signal."""
        self.transcript = ""
        """The output of all runs of the last command."""

    def run(self, arguments: list[str]) -> str:
        """Run a command until it has succeeded without a signal, and return its standard output."""
        name, groups, transcript = arguments[0], [], ""
        # The first run of each command is not killed: it shows how long one takes.
        for kills_left in reversed(range(self._rng.choice((2, 2, 3)) if name in self._longest else 1)):
            output, errors = (self._dba.directory / f"{stream}-{kills_left}" for stream in ("stdout", "stderr"))
            with output.open("w") as stdout, errors.open("w") as stderr:
                process, started = self._dba.start(arguments, stdout, stderr), time.monotonic()
            groups.append(process.pid)
            try:
                sent = self._kill_later(process, name) if kills_left else ""
                process.wait(_TIMEOUT)
            except subprocess.TimeoutExpired:
                sent = ""
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
            took = time.monotonic() - started
            transcript += f"\n--- {sent or 'no signal'}, exit code {process.wait()} after {took:.2f} s\n"
            transcript += errors.read_text() + output.read_text()
            assert sent or process.returncode == 0, f"kingbus {' '.join(arguments)}{transcript}"
            if not sent:
                self._longest[name] = max(took, 0.9 * self._longest.get(name, 0))
        self.transcript = transcript
        wait_until(lambda: not any(map(_is_running, groups)), _TIMEOUT, f"the children of {name} to end")
        return output.read_text()

    def _kill_later(self, process: subprocess.Popen[str], name: str) -> str:
        """Send a signal at a random moment of a usual run. Return its name, or '' if the command ended before."""
        with suppress(subprocess.TimeoutExpired):
            process.wait(self._longest[name] * self._rng.uniform(0.15, 1))  # the start is spent on imports
            return ""
        number = self._rng.choice((signal.SIGKILL, signal.SIGINT))
        # Ctrl-C reaches the whole group. The OOM killer ends one process, whose children then run on.
        (os.killpg if number is signal.SIGINT else os.kill)(process.pid, number)
        self.kills[f"{name} {number.name}"] += 1
        return number.name


def _is_running(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


class Restores:
    """A source with its history, and one server that is emptied for each restore."""

    def __init__(self, pool: Pool, store: ObjectStore, flavor: Flavor, seed: int) -> None:
        self._pool = pool
        self._rng = random.Random(seed)
        self._archive = store.settings(url=f"s3://binlogs/restores-{flavor}")
        self._source = pool.server(SOURCE[flavor])
        self._history = History(self._source, random.Random(self._rng.random()))
        dba = Dba(pool.directory / "dba", self._source.binaries, self._archive)
        self._commands = Commands(dba, random.Random(self._rng.random()))

    def run(self, rounds: int, report: Report) -> None:
        """Run `rounds` restores. Raise AssertionError or Timeout at the first wrong one."""
        points = self._write_history(rounds, report)
        server = self._pool.server(SOURCE[self._source.flavor])
        for number, point in enumerate(points):
            target = point.target or f"--before-gtid={self._search(points[number:])}"
            report(f"{number + 1}: {target}{'' if point.target else ', as searched'}")
            _empty(server)
            settings = _settings(server)
            self._commands.run(restore_arguments(server, target))
            found = differences(point.state, read_state(server)) + differences(settings, _settings(server))
            assert not found, "\n".join([*found, self._commands.transcript])
            assert (status(server), server.value("SELECT @@event_scheduler")) == (None, "OFF"), (
                self._commands.transcript
            )
        report("killed: " + ", ".join(f"{count} x {name}" for name, count in sorted(self._commands.kills.items())))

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
                    self._commands.run(backup_arguments(source))
                if number == 0 and rounds >= 3:
                    node.kill()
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


def _empty(server: Server) -> None:
    """Remove all that a restore has left, which is much cheaper than starting a new server."""
    accounts = [
        f"DROP USER {text(user)}" for (user,) in server.sql("SELECT user FROM mysql.user WHERE user LIKE 'account%'")
    ]
    mysql = server.flavor is Flavor.MYSQL
    reset = ["RESET BINARY LOGS AND GTIDS"] if mysql else ["RESET MASTER", "SET GLOBAL gtid_slave_pos = ''"]
    server.sql("DROP DATABASE IF EXISTS shop", *accounts, *reset, "SET GLOBAL event_scheduler = ON")


def _settings(server: Server) -> State:
    """Return the global variables that a restore must leave as they were."""
    rows = server.sql("SHOW GLOBAL VARIABLES")
    return {text(name): value for name, value in rows if not text(name).startswith(_CHANGED_BY_RESTORE)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    args = parser.parse_args()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the commands of a background job would ignore it
    log = progress_printer()
    log(f"seed {args.seed}, {args.flavor}, {args.rounds} restores")
    with temporary_pool("restores") as pool:
        store = ObjectStore(pool.directory / "store")
        try:
            Restores(pool, store.start(), args.flavor, args.seed).run(args.rounds, log)
        finally:
            store.stop()
    log(f"all is equal: {args.rounds} of {args.rounds}")


if __name__ == "__main__":
    main()
