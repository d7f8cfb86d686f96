"""Random views, stored programs, accounts, and tables that depend on others."""

from collections.abc import Callable

from support.random_data.dice import ZONES, Dice
from support.random_data.parts import Part
from support.random_data.session import quote_name, quote_text

ACCOUNT_PREFIX = "random"
ACCOUNT_HOST = "10.%"


def object_kinds(dice: Dice) -> list[Callable[[Dice, str], Part]]:
    """Return the functions that make a part in a database, for all kinds that the server has."""
    kinds = [_views, _function, _procedure, triggers, _event, _foreign_keys, _account, _spatial_index, _merge_table]
    return [*kinds, _sequence, _package, _periods] if dice.is_mariadb else kinds


def _names(dice: Dice, *prefixes: str) -> tuple[list[str], list[str]]:
    names = [dice.name(prefix) for prefix in prefixes]
    return names, [quote_name(name) for name in names]


def _literal(dice: Dice) -> str:
    if dice.chance(0.3, "emoji-code"):
        return "'a😀'"
    return quote_text(dice.choice(["a;b", "a;;\nb", "it's a", "größe a", "a\\", "a */", "-- a", "a\r\nb", "a$$"]))


def _session(dice: Dice) -> str:
    """Return the settings that a program remembers."""
    charset = dice.choice(["latin1", "cp1251"]) if dice.chance(0.2, "legacy-code") else "utf8mb4"
    return f"SET NAMES {charset} COLLATE {dice.choice(dice.collations[charset])}, sql_mode = '{dice.program_mode()}'"


def _ending(dice: Dice) -> str:
    return dice.choice(["", "", " -- the end", " # it's the end", " /* the end */"])


def _views(dice: Dice, database: str) -> Part:
    names, (table, *views) = _names(dice, "t", "v", "v", "v")
    dice.shuffle(views)  # so that the order of their names is not that of their dependencies
    literal, security = _literal(dice), dice.choice(["DEFINER", "INVOKER"])
    head = f"ALGORITHM={dice.choice(['UNDEFINED', 'MERGE', 'TEMPTABLE'])} SQL SECURITY {security} VIEW {views[2]}"
    statements = [
        f"CREATE TABLE {table} (id INT PRIMARY KEY, f FLOAT, s VARCHAR(9))",
        f"INSERT INTO {table} VALUES (1, 0.5, 'a'), (2, NULL, 'B')",
        _session(dice),
        f"CREATE VIEW {views[0]} AS SELECT * FROM {table} WHERE id > 0 WITH CHECK OPTION",
        f"CREATE VIEW {views[1]} AS SELECT id, f * 2, CONCAT(s, 'x') {quote_name(dice.name('c'))} FROM {views[0]}",
        f"CREATE {head} AS SELECT v.*, {literal} note FROM {views[1]} v",
    ]
    changed = f"CREATE OR REPLACE {head} AS SELECT v.*, {literal.replace('a', 'A')} note FROM {views[1]} v"
    return Part(database, names, statements, [dice.choice([changed, f"DROP VIEW {views[2]}"])])


def _function(dice: Dice, database: str) -> Part:
    names, (function, view) = _names(dice, "f", "v")
    statements = [
        _session(dice),
        (
            f"CREATE FUNCTION {function} () RETURNS VARCHAR(20) CHARACTER SET utf8mb4 DETERMINISTIC "
            f"RETURN {_literal(dice)}{_ending(dice)}"
        ),
        f"CREATE VIEW {view} AS SELECT {function}() result",
    ]
    return Part(database, names, statements, [f"ALTER FUNCTION {function} SQL SECURITY INVOKER"])


def _procedure(dice: Dice, database: str) -> Part:
    names, (procedure, argument) = _names(dice, "p", "a")
    charset, _ = dice.collation()
    rest = (
        f"PROCEDURE {procedure} (IN {argument} DECIMAL(9,2), OUT b VARCHAR(9) CHARACTER SET {charset})\n"
        f"COMMENT 'it''s' BEGIN\n  -- it's a comment;\n  SET b = {_literal(dice)}; /* another; */\n\n  SELECT 1;\nEND"
    )
    changes = [f"DROP PROCEDURE {procedure}", f"ALTER PROCEDURE {procedure} SQL SECURITY INVOKER"]
    return Part(database, names[:1], [_session(dice), f"CREATE {rest}{_ending(dice)}"], dice.sample(changes, 2))


def triggers(dice: Dice, database: str) -> Part:
    """Return triggers that would change the rows if they fired during a load, and whose order matters."""
    names, (table, audit, first, second, third) = _names(dice, "t", "t", "tr", "tr", "tr")
    before = f"BEFORE INSERT ON {table} FOR EACH ROW"
    statements = [
        f"CREATE TABLE {table} (id SERIAL, f FLOAT, s VARCHAR(200) CHARACTER SET utf8mb4)",
        f"CREATE TABLE {audit} (id SERIAL, f FLOAT)",
        _session(dice),
        f"CREATE TRIGGER {first} {before} SET NEW.s = CONCAT(NEW.s, {_literal(dice)}){_ending(dice)}",
        f"CREATE TRIGGER {second} {before} PRECEDES {first} BEGIN SET NEW.f = NEW.f / 3; SET NEW.s = 'x'; END",
        (
            f"CREATE TRIGGER {third} AFTER {dice.choice(['INSERT', 'UPDATE'])} ON {table} FOR EACH ROW "
            f"INSERT INTO {audit} (f) VALUES (NEW.f){_ending(dice)}"
        ),
        write := f"INSERT INTO {table} (f, s) VALUES (1, 'a'), (2, 'b')",
    ]
    return Part(database, names, statements, [f"DROP TRIGGER {dice.choice([first, third])}"], lambda: write)


def _event(dice: Dice, database: str) -> Part:
    names, (event,) = _names(dice, "e")
    schedule = dice.choice(
        ["AT '2037-06-01 12:00:00'", "EVERY '1:30' HOUR_MINUTE STARTS '2037-01-01' ENDS '2037-07-01 01:02:03'"]
    )
    statements = [
        _session(dice),
        (
            f"CREATE EVENT {event} ON SCHEDULE {schedule} ON COMPLETION {dice.choice(['', 'NOT '])}PRESERVE "
            f"{dice.choice(['ENABLE', 'DISABLE'])} COMMENT 'it''s' DO SET @a = {_literal(dice)}{_ending(dice)}"
        ),
    ]
    changes = [f"ALTER EVENT {event} DO SET @a = 1", f"ALTER EVENT {event} ON SCHEDULE AT '2037-06-01 12:00:01'"]
    return Part(database, names, statements, dice.sample(changes, 2), zone=dice.choice(ZONES))


def _foreign_keys(dice: Dice, database: str) -> Part:
    names, (parent, child, key) = _names(dice, "t", "t", "fk")
    action = dice.choice(["CASCADE", "SET NULL", "RESTRICT", "NO ACTION"])
    statements = [
        f"CREATE TABLE {parent} (id FLOAT PRIMARY KEY, up FLOAT, FOREIGN KEY (up) REFERENCES {parent} (id))",
        (
            f"CREATE TABLE {child} (id INT PRIMARY KEY, up FLOAT, "
            f"CONSTRAINT {key} FOREIGN KEY (up) REFERENCES {parent} (id) ON DELETE {action} ON UPDATE {action})"
        ),
        "SET foreign_key_checks = 0",
        f"INSERT INTO {parent} VALUES (1.0000001, 1.0000002), (1.0000002, NULL)",
        f"INSERT INTO {child} VALUES (1, 1.0000001), (2, 99)",  # the second has no parent
        "SET foreign_key_checks = 1",
    ]
    return Part(database, names[:2], statements, [f"ALTER TABLE {child} DROP FOREIGN KEY {key}"])


def _account(dice: Dice, database: str) -> Part:
    names, (table,) = _names(dice, "t")
    user = ACCOUNT_PREFIX + dice.choice(["", " é", "'s", "@x"]) + str(dice.randrange(1000))
    account = f"{quote_name(user)}@{quote_name(ACCOUNT_HOST)}"
    statements = [
        f"CREATE TABLE {table} (a INT, b INT)",
        f"CREATE USER {account} IDENTIFIED BY 'a password' WITH MAX_USER_CONNECTIONS 7",
        f"GRANT SELECT (a), INSERT ON {table} TO {account}",
        f"GRANT PROCESS ON *.* TO {account}",
    ]
    changes = [f"GRANT SELECT (b) ON {table} TO {account}", f"ALTER USER {account} IDENTIFIED BY 'another'"]
    return Part(database, [*names, user], statements, dice.sample(changes, 2))


def _spatial_index(dice: Dice, database: str) -> Part:
    names, (table,) = _names(dice, "t")
    statements = [
        f"CREATE TABLE {table} (g POINT NOT NULL, s TEXT, SPATIAL KEY (g), FULLTEXT (s)) CHARACTER SET utf8mb4",
        f"INSERT INTO {table} VALUES (POINT({dice.random():.17e}, -0e0), 'some words'), (POINT(1e300, 5e-324), '')",
    ]
    return Part(database, names, statements, [f"UPDATE {table} SET g = POINT(ST_X(g), 0) LIMIT 1"])


def _merge_table(dice: Dice, database: str) -> Part:
    """Return a table that shows the rows of another, which a load must not insert twice."""
    names, (table, merged) = _names(dice, "t", "t")
    statements = [
        f"CREATE TABLE {table} (f FLOAT) ENGINE=MyISAM",
        f"CREATE TABLE {merged} (f FLOAT) ENGINE=MRG_MyISAM UNION=({table}) INSERT_METHOD=LAST",
        f"INSERT INTO {table} VALUES (1.2345678), (1.2345678)",
    ]
    return Part(database, names, statements, [f"DELETE FROM {table} LIMIT 1"])


def _sequence(dice: Dice, database: str) -> Part:
    names, (sequence, table) = _names(dice, "s", "t")
    statements = [
        f"CREATE SEQUENCE {sequence} START WITH 5 INCREMENT BY {dice.choice([1, 3])} {dice.choice(['', 'NOCACHE'])}",
        f"CREATE TABLE {table} (id BIGINT PRIMARY KEY DEFAULT NEXTVAL({sequence}), a INT)",
        f"INSERT INTO {table} (a) VALUES (1), (2)",
    ]
    return Part(database, names, statements, [f"ALTER SEQUENCE {sequence} MAXVALUE 999999"])


def _package(dice: Dice, database: str) -> Part:
    names, (package,) = _names(dice, "pk")
    statements = [
        "SET sql_mode = 'ORACLE'",
        f"CREATE PACKAGE {package} AS FUNCTION f RETURN VARCHAR2; END",
        f"CREATE PACKAGE BODY {package} AS FUNCTION f RETURN VARCHAR2 AS BEGIN RETURN {_literal(dice)}; END; END",
    ]
    return Part(database, names, statements)


def _periods(dice: Dice, database: str) -> Part:
    """Return a table with an application period, and perhaps with its history in named columns."""
    names, (table,) = _names(dice, "t")
    columns = "id INT, f FLOAT, a DATE, b DATE, PERIOD FOR valid (a, b), UNIQUE (id, valid WITHOUT OVERLAPS)"
    history = ")"
    if dice.chance(0.7, "history"):
        history = (
            ", born TIMESTAMP(6) GENERATED ALWAYS AS ROW START, died TIMESTAMP(6) GENERATED ALWAYS AS ROW END, "
            "PERIOD FOR SYSTEM_TIME (born, died)) WITH SYSTEM VERSIONING"
        )
    statements = [
        f"CREATE TABLE {table} ({columns}{history}",
        f"INSERT INTO {table} (id, f, a, b) VALUES (1, 1.2345678, '2020-01-01', '2022-01-01')",
        f"UPDATE {table} FOR PORTION OF valid FROM '2021-01-01' TO '2021-02-01' SET f = f * 3",
    ]
    return Part(database, names, statements, [f"DELETE HISTORY FROM {table}", f"DELETE FROM {table} LIMIT 1"])
