"""Decide which rows cannot be undone, from what their steps would do to unique and foreign keys.

A step is one change of one row. Steps are numbered in the order of the log, and are undone from the highest down.

1. The steps of one row form a chain, which is named by its newest step. A chain is undone whole, or skipped whole.
2. A step that gives a row a key's value, or takes it away, is a move of +1 or -1 on that value. The row holds the
   value, in a unique key or as a parent, or it refers to it as a child. The moves start from the server's counts.
3. A unique value must have at most one holder after each step. A value that has children in the end must have a holder.
4. The moves of a skipped chain do not happen, so others are judged again until no further chain is skipped.
5. A step is needless if later work has left nothing for it to undo. It has no moves, and is no conflict.

The entries are in a temporary SQLite database, which goes to disk when it outgrows its cache.
"""

import json
import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum, StrEnum, auto
from typing import Final, NamedTuple

_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE links (step INTEGER PRIMARY KEY, chain INTEGER);
CREATE TABLE conflicts (chain INTEGER PRIMARY KEY, step INTEGER, kind TEXT, detail TEXT, clash TEXT);
CREATE TABLE suspects (chain INTEGER PRIMARY KEY, step INTEGER, kind TEXT, detail TEXT, clash TEXT);
CREATE TABLE needless (step INTEGER PRIMARY KEY, chain INTEGER, reason INTEGER);
CREATE TABLE rewritten (step INTEGER PRIMARY KEY, positions TEXT);
CREATE TABLE moves (rule INTEGER, role INTEGER, value TEXT, step INTEGER, chain INTEGER, delta INTEGER);
CREATE TABLE counts (rule INTEGER, value TEXT, role INTEGER, rows INTEGER, PRIMARY KEY (rule, value, role));
CREATE TABLE doubts (rule INTEGER, value TEXT, PRIMARY KEY (rule, value)) WITHOUT ROWID;
CREATE TABLE tracks (name TEXT PRIMARY KEY, track BLOB) WITHOUT ROWID;
"""
_HOLDERS: Final = "IFNULL((SELECT rows FROM counts c WHERE c.rule = m.rule AND c.value = m.value AND c.role = 0), 0)"
_SKIPPED: Final = """
SELECT chain, step, kind, detail, clash, chain FROM conflicts WHERE chain >= :start AND chain < :stop UNION ALL
SELECT chain, c.step, kind, detail, clash, l.step FROM links l JOIN conflicts c USING (chain)
WHERE l.step >= :start AND l.step < :stop
"""
_NEEDLESS: Final = "FROM needless WHERE step >= ? AND step < ? AND chain NOT IN (SELECT chain FROM conflicts)"


class Needless(IntEnum):
    """The reasons why a step has nothing to undo."""

    RESTORED = 0  # the row has its old values again
    DELETED = 1  # the updated or inserted row was deleted


class ConflictKind(StrEnum):
    """The reasons why a row cannot be undone. Their values appear in JSON."""

    CHANGED = auto()  # a column that the undo would overwrite has been changed again
    ROW_GONE = auto()
    KEY_EXISTS = auto()
    PARENT_GONE = auto()
    HAS_CHILDREN = auto()
    REJECTED = auto()  # by the server, as for a CHECK constraint


class Conflict(NamedTuple):
    """The reason why a chain is skipped."""

    chain: int
    step: int  # the one that cannot be undone
    kind: ConflictKind
    detail: str  # the names of columns or of a key, or the server's error
    clash: str = ""  # for CHANGED, the columns as a JSON list of DATABASE.TABLE.COLUMN


class Role(IntEnum):
    """The way in which a row takes part in a key. The ledger's SQL uses these numbers."""

    HOLDER = 0  # it has the value in a unique key, or as the parent of a foreign key
    CHILD = 1  # it refers to the value


class KeyRule(NamedTuple):
    """A unique or a foreign key."""

    name: str
    is_foreign: bool


class _Move(NamedTuple):
    """A step that gives a row one value of a key (`delta` is +1), or takes it away (-1)."""

    role: int
    step: int
    chain: int
    delta: int
    is_skipped: bool


class Ledger:
    """The chains, moves and conflicts of some steps. Methods raise sqlite3.Error. Call `close` once."""

    def __init__(self, rules: Sequence[KeyRule]) -> None:
        self._rules = rules
        self._db = sqlite3.connect("")
        self._db.executescript(_SCHEMA)

    def close(self) -> None:
        self._db.close()

    def link(self, step: int, chain: int) -> None:
        """Enter that a step belongs to the chain of a newer one. A step without a link begins its own chain."""
        self._db.execute("INSERT INTO links VALUES (?, ?)", (step, chain))

    def add_moves(self, rule: int, role: Role, moves: Iterable[tuple[str, int, int, int]]) -> None:
        """Enter the value, the step, the chain and the delta of each move."""
        self._db.executemany(f"INSERT INTO moves VALUES ({rule}, {role:d}, ?, ?, ?, ?)", moves)

    def add_counts(self, rule: int, role: Role, counts: Mapping[str, int]) -> None:
        """Enter how many rows on the server have each value. A value that is left out has none."""
        self._db.executemany(f"REPLACE INTO counts VALUES ({rule}, ?, {role:d}, ?)", counts.items())

    def add_conflict(self, conflict: Conflict) -> None:
        """Skip a chain, unless it is skipped already. `settle` draws the consequences."""
        # The moves of a newly skipped chain do not happen, so each value that it has moved must be judged again.
        if self._db.execute("INSERT OR IGNORE INTO conflicts VALUES (?, ?, ?, ?, ?)", conflict).rowcount:
            self._db.execute(
                "INSERT OR IGNORE INTO doubts SELECT rule, value FROM moves WHERE chain = ?", (conflict.chain,)
            )

    def add_row_conflict(self, conflict: Conflict) -> None:
        """Skip a chain, unless it is skipped already. Use this only before `judge`, which draws the consequences."""
        self._db.execute("INSERT OR IGNORE INTO conflicts VALUES (?, ?, ?, ?, ?)", conflict)

    def suspect(self, chain: int, conflict: Conflict | None) -> None:
        """Set a conflict that an older step of its chain may still resolve, or withdraw it with None.

        `judge` makes the remaining ones final.
        """
        if conflict is None:
            self._db.execute("DELETE FROM suspects WHERE chain = ?", (chain,))
        else:
            self._db.execute("REPLACE INTO suspects VALUES (?, ?, ?, ?, ?)", conflict)

    def add_rewritten(self, step: int, positions: Iterable[int]) -> None:
        """Note the columns that a step must leave alone, because they were written after the mistake."""
        self._db.execute("INSERT INTO rewritten VALUES (?, ?)", (step, json.dumps(list(positions))))

    def rewritten(self, steps: range) -> dict[int, frozenset[int]]:
        """Return the columns that `add_rewritten` has noted for some of `steps`, by step."""
        rows = self._db.execute("SELECT * FROM rewritten WHERE step >= ? AND step < ?", (steps.start, steps.stop))
        return {step: frozenset(json.loads(positions)) for step, positions in rows}

    def add_needless(self, step: int, chain: int, reason: Needless) -> None:
        self._db.execute("INSERT INTO needless VALUES (?, ?, ?)", (step, chain, int(reason)))

    def needless(self, steps: range) -> set[int]:
        """Return the needless steps, without those of skipped chains."""
        return {step for (step,) in self._db.execute(f"SELECT step {_NEEDLESS}", (steps.start, steps.stop))}

    def count_needless(self, steps: range) -> Counter[Needless]:
        rows = self._db.execute(f"SELECT reason, COUNT(*) {_NEEDLESS} GROUP BY reason", (steps.start, steps.stop))
        return Counter({Needless(reason): count for reason, count in rows})

    def omitted(self, steps: range) -> set[int]:
        """Return the steps that are skipped or needless."""
        return self.needless(steps).union(self.skipped(steps))

    def has_conflict(self, kind: ConflictKind) -> bool:
        return bool(self._db.execute("SELECT 1 FROM conflicts WHERE kind = ? LIMIT 1", (kind,)).fetchone())

    def chain_of(self, step: int) -> int:
        found = self._db.execute("SELECT chain FROM links WHERE step = ?", (step,)).fetchone()
        # A step without a link is the newest of its row.
        return step if found is None else int(found[0])

    def store_tracks(self, tracks: Iterable[tuple[str, bytes]]) -> None:
        """Keep the states of keys that a `RowCheck` has no room for in memory."""
        self._db.executemany("REPLACE INTO tracks VALUES (?, ?)", tracks)

    def stored_track(self, name: str) -> bytes | None:
        """Return the state of a key from `store_tracks`, or None if that has not stored one."""
        found = self._db.execute("SELECT track FROM tracks WHERE name = ?", (name,)).fetchone()
        return None if found is None else bytes(found[0])

    def count(self) -> int:
        """Return the number of skipped chains."""
        return int(self._db.execute("SELECT COUNT(*) FROM conflicts").fetchone()[0])

    def clashes(self) -> list[tuple[list[str], int]]:
        """Return each set of columns that were changed again together, with its number of rows, most frequent first."""
        rows = self._db.execute("SELECT clash, COUNT(*) FROM conflicts WHERE clash <> '' GROUP BY 1 ORDER BY 2 DESC, 1")
        return [(json.loads(clash), count) for clash, count in rows]

    def skipped(self, steps: range) -> dict[int, Conflict]:
        """Return the conflicts for which some of `steps` are skipped, by step."""
        rows = self._db.execute(_SKIPPED, {"start": steps.start, "stop": steps.stop})
        return {step: Conflict(chain, cause, ConflictKind(kind), *rest) for chain, cause, kind, *rest, step in rows}

    def count_to_undo(self, steps: range) -> int:
        """Return how many steps are neither skipped nor needless."""
        bounds = {"start": steps.start, "stop": steps.stop}
        skipped = int(self._db.execute(f"SELECT COUNT(*) FROM ({_SKIPPED})", bounds).fetchone()[0])
        return len(steps) - skipped - self.count_needless(steps).total()

    def judge(self, plan: Ledger | None = None, pending: int = 0) -> Iterator[None]:
        """Find the conflicts, once all steps are entered. The caller must run the result to its end.

        Without `plan`, this ledger has all steps. With it, this ledger has only the batch that is about to be written.
        The plan's steps below `pending` then follow in later batches, and may bring a parent or remove a child.
        """
        self._db.execute("INSERT OR IGNORE INTO conflicts SELECT * FROM suspects")
        self._db.execute("CREATE INDEX by_value ON moves (rule, value)")
        self._db.execute("CREATE INDEX by_chain ON moves (chain)")
        # Most values cannot break their key in any order of the moves. Only the others are judged one by one.
        for number, rule in enumerate(self._rules):
            if rule.is_foreign:
                doubtful = f"{_HOLDERS} + SUM(delta * (role = 0)) <= 0"  # no parent has it in the end
            else:
                doubtful = f"{_HOLDERS} + SUM(delta > 0) > 1"  # two rows may have it at once
            self._db.execute(
                f"INSERT INTO doubts SELECT rule, value FROM moves m WHERE rule = ? GROUP BY value HAVING {doubtful}",
                (number,),
            )
        self._db.execute("INSERT OR IGNORE INTO doubts SELECT rule, value FROM conflicts JOIN moves USING (chain)")
        return self.settle(plan, pending)

    def settle(self, plan: Ledger | None = None, pending: int = 0) -> Iterator[None]:
        """Judge the values that are in doubt, unique ones first, until no further chain is skipped. Yield after each.

        `plan` and `pending` are as in `judge`.
        """
        while doubt := self._db.execute("SELECT rule, value FROM doubts ORDER BY rule, value LIMIT 1").fetchone():
            self._db.execute("DELETE FROM doubts WHERE rule = ? AND value = ?", doubt)
            rule = self._rules[doubt[0]]
            moves = self.moves(*doubt)
            counts = Counter(
                dict(self._db.execute("SELECT role, rows FROM counts WHERE rule = ? AND value = ?", doubt))
            )
            if rule.is_foreign:
                planned = [] if plan is None else plan.moves(*doubt)
                found = _broken_references(moves, counts, planned, pending)
            else:
                found = _duplicates(moves, counts[Role.HOLDER])
            for move, kind in found:
                self.add_conflict(Conflict(move.chain, move.step, kind, rule.name))
            yield

    def moves(self, rule: int, value: str) -> list[_Move]:
        """Return the moves on one value, newest first."""
        rows = self._db.execute(
            "SELECT role, step, chain, delta, chain IN (SELECT chain FROM conflicts) FROM moves "
            "WHERE rule = ? AND value = ? ORDER BY step DESC, delta",
            (rule, value),
        )
        return list(map(_Move._make, rows))


def _duplicates(moves: Sequence[_Move], holders: int) -> list[tuple[_Move, ConflictKind]]:
    """Return the first move that would give a unique value to a second row, if any. `holders` rows have it now."""
    for move in moves:
        if move.is_skipped:
            continue
        holders += move.delta
        if holders > 1 and move.delta > 0:
            return [(move, ConflictKind.KEY_EXISTS)]  # after it is skipped, `settle` judges the others again
    return []


def _broken_references(
    moves: Sequence[_Move], counts: Counter[int], planned: Sequence[_Move], pending: int
) -> list[tuple[_Move, ConflictKind]]:
    """Return the moves on one value of a foreign key that would leave children without their parent.

    `counts` has the server's numbers of rows with the value, by role. If `moves` are those of one batch, `planned` has
    those of the whole plan. Its steps below `pending` follow later, and count only where they help.
    """
    later = [move for move in planned if move.step < pending]
    parents = counts[Role.HOLDER] + _total(moves, Role.HOLDER) + max(0, _total(later, Role.HOLDER))
    children = counts[Role.CHILD] + _total(moves, Role.CHILD) + min(0, _total(later, Role.CHILD))
    parent_moves = _net(moves, Role.HOLDER)
    leaving = [move for move in parent_moves if move.delta < 0 and not move.is_skipped]
    # The undo would remove the last parent row, to which other rows still refer.
    if parents <= 0 and leaving and children > 0:
        return [(move, ConflictKind.HAS_CHILDREN) for move in leaving]
    # Children must not come back if no row will have their parent's key. Nor must they if their own parent is skipped,
    # as when its key is taken: the row that has that key now is not their parent.
    is_parent_skipped = any(move.delta > 0 and move.is_skipped for move in parent_moves)
    if parents <= 0 or is_parent_skipped:
        return [(move, ConflictKind.PARENT_GONE) for move in _staying_children(moves, planned, later)]
    return []


def _staying_children(moves: Sequence[_Move], planned: Sequence[_Move], later: Sequence[_Move]) -> list[_Move]:
    """Return the moves that make a row refer to a value, unless a `later` move of the plan ends that again.

    Such a row lacks its parent only between two batches, and not in the end.
    """
    leaving_chains = {move.chain for move in _net(later, Role.CHILD) if move.delta < 0}
    passing_steps = {move.step for move in planned if move.chain in leaving_chains}
    arriving = (move for move in _net(moves, Role.CHILD) if move.delta > 0 and not move.is_skipped)
    return [move for move in arriving if move.step not in passing_steps]


def _total(moves: Iterable[_Move], role: Role) -> int:
    """Return by how many rows the moves that are not skipped change the number of holders, or that of children."""
    return sum(move.delta for move in moves if move.role == role and not move.is_skipped)


def _net(moves: Iterable[_Move], role: Role) -> list[_Move]:
    """Return one move for each chain, with the sum of its deltas."""
    net: dict[int, _Move] = {}
    for move in moves:
        if move.role == role:
            earlier = net.get(move.chain)
            net[move.chain] = move if earlier is None else move._replace(delta=earlier.delta + move.delta)
    return list(net.values())
