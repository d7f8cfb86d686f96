"""The random choices of one seed, among the features that a server has."""

import random
import re
from collections import defaultdict
from collections.abc import Collection, Sequence

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from support.random_data.session import RawSession

NAMED_ZONE = "Test/Seasons"
"""One hour ahead of UTC, and two from 2021-03-28 01:00 to 2021-10-31 01:00 UTC. See `install_named_zone`."""
ZONES = ("+00:00", "SYSTEM", "+09:00", "-12:59", "+05:45", "+13:00", NAMED_ZONE)

TRAITS = {
    "odd-names": "quotes, line breaks and comment marks in names",
    "odd-members": "ENUM and SET members that are empty, numbers, emoji or bytes",
    "odd-defaults": "defaults with emoji, bytes or all digits of a FLOAT",
    "negative-zero": "-0 in FLOAT and DOUBLE columns",
    "typed-json": "values in JSON documents whose text does not show their type",
    "zoned-columns": "generated columns that depend on the time zone",
    "mixed-sessions": "stored generated columns whose rows were written with different session settings",
    "divided-columns": "generated DECIMAL columns with a division, to which MySQL 9 gives fewer digits",
    "emoji-code": "emoji in views, stored programs and expressions",
    "legacy-code": "stored programs that were created with a legacy client character set",
    "history": "system-versioned tables",
    "global-modes": "a global sql_mode that changes the syntax",
}
"""The kinds of data that a run can leave out, to look past a known failure."""

_SYNTAX_MODES = (
    "ANSI_QUOTES",
    "NO_BACKSLASH_ESCAPES",
    "PIPES_AS_CONCAT",
    "IGNORE_SPACE",
    "HIGH_NOT_PRECEDENCE",
    "ANSI",
)
_VALUE_MODES = (
    "STRICT_ALL_TABLES", "TRADITIONAL", "NO_ZERO_DATE", "NO_ZERO_IN_DATE", "ALLOW_INVALID_DATES", "ONLY_FULL_GROUP_BY",
    "NO_AUTO_VALUE_ON_ZERO", "PAD_CHAR_TO_FULL_LENGTH", "REAL_AS_FLOAT", "NO_UNSIGNED_SUBTRACTION",
    "ERROR_FOR_DIVISION_BY_ZERO", "NO_DIR_IN_CREATE", "NO_ENGINE_SUBSTITUTION",
)  # fmt: skip
_MARIADB_MODES = ("EMPTY_STRING_IS_NULL", "SIMULTANEOUS_ASSIGNMENT", "TIME_ROUND_FRACTIONAL", "ORACLE", "MSSQL")
_ODD_NAMES = (
    "a b", "a`b", "it's", 'a"b', "a.b", "a/b", "a\\b", "100%", "a_b", "größe", "表", "a;b", "-- a", "/* a", "a */",
    "#a", "a\nb", "a\tb", "{a}", "%s", "?", "@a", "$$", ";;", "a,b", "(a)", "SELECT", "Ab", "x" * 56,
)  # fmt: skip


class Dice(random.Random):
    """A random generator that knows a server's release, collations and engines."""

    def __init__(self, seed: int, server: Server, without: Collection[str] = ()) -> None:
        """`without` has keys of `TRAITS`."""
        super().__init__(seed)
        self.is_mariadb = server.flavor is Flavor.MARIADB
        self._version = tuple(int(number) for number in re.findall(r"\d+", server.binaries.version)[:3])
        self._without = without
        self._decks: dict[str, list] = defaultdict(list)
        self._names = 0
        self.collations: dict[str, list[str]] = defaultdict(list)
        """The collations of each character set."""
        with RawSession(server, logged=False) as session:
            name = "FULL_COLLATION_NAME" if self.since(mariadb=(10, 10)) else "COLLATION_NAME"
            table = "information_schema.COLLATION_CHARACTER_SET_APPLICABILITY"
            for charset, collation in sorted(session.texts(f"SELECT CHARACTER_SET_NAME, {name} FROM {table}")):
                self.collations[charset].append(collation)
            engines = session.texts("SELECT ENGINE FROM information_schema.ENGINES WHERE SUPPORT IN ('YES', 'DEFAULT')")
        self.engines = {engine.upper() for (engine,) in engines}

    def since(self, *, mysql: tuple[int, ...] | None = None, mariadb: tuple[int, ...] | None = None) -> bool:
        """Return whether the server has a feature that came with those versions. None means that it never came."""
        first = mariadb if self.is_mariadb else mysql
        return first is not None and self._version >= first

    def allows(self, trait: str) -> bool:
        assert not trait or trait in TRAITS, trait
        return trait not in self._without

    def chance(self, probability: float, trait: str = "") -> bool:
        """Return True with that probability, unless the run leaves the trait out."""
        return self.random() < probability and self.allows(trait)

    def deal[T](self, deck: str, cards: Sequence[T]) -> T:
        """Return a random card. Each card of a deck comes once before any comes again, so one seed covers many."""
        if not self._decks[deck]:
            self._decks[deck] = self.sample(cards, len(cards))
        return self._decks[deck].pop()

    def name(self, prefix: str) -> str:
        """Return a new, unquoted name."""
        self._names += 1
        odd = self.deal("names", _ODD_NAMES)
        if self.chance(0.3, "odd-names"):
            return self.choice([f"{prefix}{self._names}{odd}", f"{odd}{prefix}{self._names}"])
        return f"{prefix}{self._names}"

    def collation(self) -> tuple[str, str]:
        """Return a character set and one of its collations."""
        charset = "utf8mb4" if self.chance(0.25) else self.deal("charsets", list(self.collations))
        return charset, self.choice(self.collations[charset])

    def program_mode(self) -> str:
        """Return an sql_mode in which a view or a stored program of the usual syntax can be created."""
        return ",".join(self.sample([*_SYNTAX_MODES, *_VALUE_MODES], self.randrange(4)))

    def global_mode(self) -> str:
        """Return an sql_mode for a whole server."""
        modes = list(_VALUE_MODES)
        if self.chance(0.7, "global-modes"):
            modes += [*_SYNTAX_MODES, *(_MARIADB_MODES if self.is_mariadb else ())]
        return ",".join(self.sample(modes, self.randrange(6)))


def install_named_zone(server: Server) -> None:
    """Add `NAMED_ZONE` to a server's empty time zone tables, without logging it."""
    server.sql(
        "SET sql_log_bin = 0",
        "INSERT INTO mysql.time_zone VALUES (1, 'N')",
        f"INSERT INTO mysql.time_zone_name VALUES ('{NAMED_ZONE}', 1)",
        "INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, 3600, 0, 'WIN'), (1, 1, 7200, 1, 'SUM')",
        "INSERT INTO mysql.time_zone_transition VALUES (1, 1616893200, 1), (1, 1635642000, 0)",
    )
