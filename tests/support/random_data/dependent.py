"""Random parts whose writes depend on earlier ones in ways that a parallel applier can miss.

A serial applier repeats all of them exactly. Unless a kind says otherwise, that holds in every binlog format.
"""

import itertools
from collections.abc import Iterator

from support.random_data.columns import random_type
from support.random_data.dice import Dice
from support.random_data.parts import Part
from support.random_data.session import quote_name

READERS = ("select", "view", "trigger", "function", "procedure")
"""The ways in which an insert can read another table."""
_ITEMS = 2
_PREFIX = "https://example.org/"


def lookup(dice: Dice, database: str, reader: str, engine: str) -> Part:
    """Return order lines that take their values from a price list in `engine`, which keeps changing."""
    names = [dice.name(prefix) for prefix in ("price", "line", reader)]
    price, line, program = map(quote_name, names)
    while (extra := random_type(dice)).sql.startswith(("ENUM", "SET")):  # MySQL's catalog cannot hold some members
        pass
    columns = f"item INT, cents INT, extra {extra.sql} NULL"
    read = f"SELECT cents FROM {price} WHERE item ="
    definition, insert = {
        "select": ("", "SELECT {id}, item, cents, extra FROM {price} WHERE item = {item}"),
        "view": (
            f"VIEW {program} AS SELECT * FROM {price}",
            "SELECT {id}, item, cents, extra FROM {program} WHERE item = {item}",
        ),
        "trigger": (
            f"TRIGGER {program} BEFORE INSERT ON {line} FOR EACH ROW SET NEW.cents = ({read} NEW.item)",
            "VALUES ({id}, {item}, 0, NULL)",
        ),
        "function": (
            f"FUNCTION {program} (wanted INT) RETURNS INT READS SQL DATA RETURN ({read} wanted)",
            "VALUES ({id}, {item}, {program}({item}), NULL)",
        ),
        "procedure": (
            f"PROCEDURE {program} (k INT, wanted INT) INSERT INTO {line} VALUES (k, wanted, ({read} wanted), NULL)",
            "",
        ),
    }[reader]
    statements = [
        f"CREATE TABLE {price} ({columns}, PRIMARY KEY (item)) ENGINE={engine}",
        f"CREATE TABLE {line} (id INT PRIMARY KEY, {columns}) ENGINE={dice.choice(['INNODB', 'INNODB', engine])}",
        *(f"INSERT INTO {price} VALUES ({item}, 100, NULL)" for item in range(_ITEMS)),
        *([f"CREATE {definition}"] if definition else []),
    ]
    keys = itertools.count(1)

    def write() -> str:
        item = dice.randrange(_ITEMS)
        if dice.chance(0.3):
            return f"UPDATE IGNORE {price} SET cents = cents + 1, extra = {extra.value()} WHERE item = {item}"
        if reader == "procedure":
            return f"CALL {program}({next(keys)}, {item})"
        return f"INSERT INTO {line} " + insert.format(id=next(keys), item=item, price=price, program=program)

    return Part(database, names, statements, write=write)


def reused_keys(dice: Dice, database: str, key_columns: int, engine: str) -> Part:
    """Return a table whose unique key has a prefix. Its rows give their keys up to rows that differ after that."""
    name = dice.name("page")
    table = quote_name(name)
    text = "CHARACTER SET {} COLLATE `{}`".format(*dice.collation())
    kind = dice.choice([f"VARCHAR(200) {text}", f"TEXT {text}", "VARBINARY(200)", "BLOB"])
    parts = [f"url({len(_PREFIX)})", "site", "title(3)"][:key_columns]
    dice.shuffle(parts)
    columns = f"id INT PRIMARY KEY, site INT NOT NULL, url {kind} NOT NULL, title VARCHAR(20) NOT NULL"

    def writes() -> Iterator[str]:
        for key in itertools.count(1):
            site = dice.randrange(3)
            yield dice.choice([f"DELETE FROM {table} WHERE site = {site}"] * 3 + [_retire(table, site, key)])
            yield f"INSERT IGNORE INTO {table} VALUES ({key}, {site}, '{site}{_PREFIX}{key}', 'Day {key}')"

    statement = f"CREATE TABLE {table} ({columns}, UNIQUE KEY ({', '.join(parts)})) ENGINE={engine}"
    return Part(database, [name], [statement], write=writes().__next__)


def _retire(table: str, site: int, key: int) -> str:
    return f"UPDATE {table} SET site = -{key}, url = 'gone {key}' WHERE site = {site}"


def partly_random_jobs(dice: Dice, database: str) -> Part:
    """Return writes to the same rows, of which MIXED logs some as statements and some as rows. Not for STATEMENT."""
    name = dice.name("job")
    table = quote_name(name)

    def writes() -> Iterator[str]:
        for key in itertools.count(1):
            yield f"INSERT INTO {table} VALUES ({key}, 'new')"
            yield f"INSERT INTO {table} VALUES (-{key}, UUID())"
            yield f"UPDATE {table} SET token = UUID() WHERE id = {key}"

    statement = f"CREATE TABLE {table} (id INT PRIMARY KEY, token CHAR(36)) ENGINE=INNODB"
    return Part(database, [name], [statement], write=writes().__next__)
