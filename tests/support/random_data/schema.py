"""All that one seed puts on a server."""

from collections.abc import Collection

from kingbus_node.demo.servers.instance import Server
from support.random_data.dice import ZONES, Dice
from support.random_data.objects import ACCOUNT_PREFIX, object_kinds
from support.random_data.oracle import SYSTEM_SCHEMAS
from support.random_data.parts import Part
from support.random_data.session import RawSession, quote_name
from support.random_data.tables import RandomTable, large_table

_TABLES = 30
_LARGE_ROWS = (52_000, 1_000, 1_000)  # a chunk of a fingerprint has 50,000


class RandomSchema:
    """Databases, their parts, and the global settings of a source and of its copy.

    They depend only on the seed and the release. A part stays the same when others are left out.
    """

    def __init__(self, seed: int, server: Server, without: Collection[str] = (), *, is_small: bool = False) -> None:
        """`without` has keys of `TRAITS`. A small schema has a third of the random tables, and no large one."""
        self.dice = dice = Dice(seed, server, without)
        zone = dice.choice(ZONES)
        self.source_settings = f"SET GLOBAL time_zone = '{zone}', GLOBAL sql_mode = '{dice.global_mode()}'"
        other = f"SET GLOBAL time_zone = '{dice.choice(ZONES)}', GLOBAL sql_mode = '{dice.global_mode()}'"
        self.copy_settings = dice.choice([self.source_settings, other])
        self._databases = {dice.name("d"): dice.collation() for _ in range(3)}
        names = list(self._databases)[:2]  # the third stays empty
        parts = [
            RandomTable(dice, dice.choice(names), zone).part() for _ in range(_TABLES // 3 if is_small else _TABLES)
        ]
        parts += [
            large_table(dice, dice.choice(names), rows) for rows in (_LARGE_ROWS[-1:] if is_small else _LARGE_ROWS)
        ]
        parts += [kind(dice, dice.choice(names)) for kind in object_kinds(dice)]
        self.parts: dict[int, Part] = dict(enumerate(parts))
        self.to_change = set(dice.sample(range(len(parts)), len(parts) * 2 // 3))
        """The numbers of the parts that get an unlogged change."""

    def create(self, server: Server) -> None:
        """Create everything on an empty server."""
        with RawSession(server, logged=True) as session:
            session.run(self.source_settings)
            for name, (charset, collation) in self._databases.items():
                session.run(f"CREATE DATABASE {quote_name(name)} CHARACTER SET {charset} COLLATE `{collation}`")
            for part in self.parts.values():
                part.create(session)

    def part_of(self, name: str) -> int | None:
        """Return the number of the part that has an object of that name."""
        return next((number for number, part in self.parts.items() if name in part.names), None)


def remove_schema(server: Server, *, logged: bool) -> None:
    """Remove all databases and random accounts, and reset the global settings."""
    with RawSession(server, logged=logged) as session:
        session.run("SET GLOBAL time_zone = DEFAULT, GLOBAL sql_mode = DEFAULT, SESSION foreign_key_checks = 0")
        for (name,) in session.texts("SHOW DATABASES"):
            if name not in SYSTEM_SCHEMAS:
                session.run(f"DROP DATABASE {quote_name(name)}")
        for user, host in session.texts(f"SELECT user, host FROM mysql.user WHERE user LIKE '{ACCOUNT_PREFIX}%'"):
            session.run(f"DROP USER {quote_name(user)}@{quote_name(host)}")
