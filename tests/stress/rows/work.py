"""The schema of a round, and the clients that write to it before the fault.

All of it replicates exactly with a serial applier:

- A transaction of several statements uses only InnoDB tables. MySQL with GTIDs refuses others, and statements that
  read other engines would be logged later than they ran.
- With STATEMENT, no result depends on the order in which a server reads rows, or on a value that the binlog lacks.
- There are no MEMORY tables, which a restart empties, and no values that a rebuild from a dump changes.
"""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from support.random_data import dependent
from support.random_data.dice import Dice
from support.random_data.objects import triggers
from support.random_data.parts import Part, refusal
from support.random_data.session import RawSession
from support.random_data.tables import RandomTable

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from stress import undo_workload
from stress.rows.draw import Draw

_PARTS, _UNDO = DATABASES = ("parts", "undo_work")
_ENGINES = {"INNODB", "MYISAM", "ARIA"}
_WITHOUT = ("negative-zero", "typed-json", "zoned-columns", "mixed-sessions", "history", "odd-defaults")
_RANDOM_TABLES = 3
_STEPS = 120
"""The runs of one to six writes to one part, of all clients together."""
_MIN_ACCEPTED = 0.7
"""The share of the statements that the server must accept. It refuses some values, and ends deadlocks."""


class _Step(NamedTuple):
    part: Part
    statements: list[str]


class Work:
    """The work of one round. `logs_statements`: some server has STATEMENT."""

    def __init__(self, source: Server, drawn: Draw, *, logs_statements: bool) -> None:
        self._source, self._drawn, self._logs_statements = source, drawn, logs_statements
        self._dice = self._new_dice()
        self._dice.engines &= _ENGINES
        self.kinds: list[str] = []
        """The kinds of its parts, for the summary."""
        self._parts = self._draw_parts()
        self._engines: dict[str, str] = {}

    def _new_dice(self) -> Dice:
        # MySQL's catalog turns some members of an ENUM or a SET into '?'. Even a serial replica then has other values.
        without = (*_WITHOUT, "odd-members") if self._source.flavor is Flavor.MYSQL else _WITHOUT
        return Dice(self._drawn.seed, self._source, without)

    def _draw_parts(self) -> list[Part]:
        dice, parts = self._dice, []
        engines = sorted(dice.engines)
        for engine in engines:
            reader = dice.deal("readers", dependent.READERS)
            parts.append(dependent.lookup(dice, _PARTS, reader, engine))
            self.kinds.append(f"{reader} reads {engine}")
        for columns, engine in ((dice.randint(2, 3), "INNODB"), (dice.randint(1, 3), dice.choice(engines))):
            parts.append(dependent.reused_keys(dice, _PARTS, columns, engine))
            self.kinds.append(f"prefix key of {columns} in {engine}")
        parts += [self._random_table() for _ in range(_RANDOM_TABLES)]
        if not self._logs_statements:
            parts += [dependent.partly_random_jobs(dice, _PARTS), self._triggers()]
        return parts

    def _triggers(self) -> Part:
        part = triggers(self._dice, _PARTS)
        # By design, a replica does not take this mode from its source.
        part.statements = [statement.replace("NO_DIR_IN_CREATE", "ANSI_QUOTES") for statement in part.statements]
        return part

    def _random_table(self) -> Part:
        while (part := RandomTable(self._dice, _PARTS, "+00:00").part()).write is None:
            pass
        if self._logs_statements:
            write = part.write  # it has a LIMIT only if the table's key is `id`
            part.write = lambda: write().replace(" LIMIT 1", " ORDER BY id LIMIT 1")
            part.statements = [statement for statement in part.statements if not statement.endswith(" LIMIT 1")]
        return part

    def create(self) -> None:
        """Replace `DATABASES` on the source."""
        with RawSession(self._source, logged=True) as session:
            for database in DATABASES:
                session.run(f"DROP DATABASE IF EXISTS {database}")
            session.run(f"CREATE DATABASE {_PARTS}")
            for part in self._parts:
                part.create(session)
        tables = f"information_schema.TABLES WHERE TABLE_SCHEMA = '{_PARTS}' AND ENGINE IS NOT NULL"
        self._engines = dict(self._source.sql(f"SELECT TABLE_NAME, ENGINE FROM {tables}"))
        self._parts = [part for part in self._parts if part.names[0] in self._engines]  # the others were refused

    def write(self) -> int:
        """Run all clients to their end, and return the number of statements that the source has accepted."""
        scripts = [[self._step() for _ in range(_STEPS // self._drawn.clients)] for _ in range(self._drawn.clients)]
        with ThreadPoolExecutor(len(scripts) + 1) as threads:
            has_undo_work = self._drawn.has_undo_work and not self._logs_statements
            undo = threads.submit(self._write_undo_work) if has_undo_work else None
            reasons = sum(threads.map(self._run, scripts), Counter())
        assert reasons[""] >= _MIN_ACCEPTED * reasons.total(), f"too much was refused: {reasons.most_common(4)}"
        return reasons[""] + (undo.result() if undo else 0)

    def _step(self) -> _Step:
        dice = self._dice
        part = dice.deal("parts", self._parts)
        is_transactional = all(self._engines.get(name, "InnoDB") == "InnoDB" for name in part.names)
        statements = []
        for _ in range(dice.randint(1, 6)):
            if is_transactional and dice.chance(0.25):
                statements += ["BEGIN", part.write(), part.write(), "COMMIT"]
            else:
                statements.append(part.write())
        return _Step(part, statements)

    def _run(self, script: list[_Step]) -> Counter[str]:
        """Return how often the server gave each reason for a refusal. '' counts the accepted statements."""
        reasons: Counter[str] = Counter()
        with RawSession(self._source, logged=True) as session:
            for part, statements in script:
                part.enter(session)
                reasons.update(refusal(session, statement) for statement in statements)
        return reasons

    def _write_undo_work(self) -> int:
        self.kinds.append("undo work")
        dice = self._new_dice()
        with RawSession(self._source, logged=True) as session:
            workload = undo_workload.Workload(session, dice, _UNDO)
            workload.fill()
            changes = workload.make_mistake(dice.sample(workload.written, 5), [])
            workload.work_beside(changes)
            workload.work_across(changes, 10)
        return len(workload.statements)
