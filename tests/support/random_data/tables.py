"""Random tables: their columns, keys, engines, options and rows."""

from dataclasses import dataclass

from support.random_data.columns import SHAPES, ColumnType, random_type, timestamp
from support.random_data.dice import ZONES, Dice
from support.random_data.parts import LAX_MODE, Part
from support.random_data.session import quote_name, quote_text

_OPTIONS = {
    "INNODB": (
        "", "", "ROW_FORMAT=REDUNDANT", "ROW_FORMAT=COMPACT", "ROW_FORMAT=DYNAMIC", "STATS_PERSISTENT=0",
        "ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=8",
    ),
    "MYISAM": ("", "ROW_FORMAT=FIXED", "ROW_FORMAT=DYNAMIC", "CHECKSUM=1 PACK_KEYS=1"),
    "ARIA": ("", "ROW_FORMAT=PAGE TRANSACTIONAL=1", "ROW_FORMAT=FIXED", "ROW_FORMAT=DYNAMIC"),
    "MEMORY": ("",),
    "CSV": ("",),
    "ARCHIVE": ("",),
}  # fmt: skip
_KEYS = ("none", "none", "counter", "counter", "natural", "natural", "unique", "nullable unique", "hidden")


@dataclass(frozen=True, slots=True)
class _Column:
    name: str
    """Quoted."""
    type: ColumnType
    is_nullable: bool
    attributes: str

    @property
    def sql(self) -> str:
        return f"{self.name} {self.type.sql} {'NULL' if self.is_nullable else 'NOT NULL'}{self.attributes}"

    @property
    def key_part(self) -> str:
        return (self.type.key_part or "").format(self.name)


class RandomTable:
    """The choices for one table. `zone` is the server's time zone."""

    def __init__(self, dice: Dice, database: str, zone: str) -> None:
        self._dice, self._database = dice, database
        self._name = dice.name("t")
        self._quoted = quote_name(self._name)
        engines = [*["INNODB"] * 10, *(engine for engine in _OPTIONS if engine in dice.engines)]
        self._engine = dice.deal("engines", engines)
        self._has_indexes = self._engine not in ("CSV", "ARCHIVE")
        self._key = dice.deal("keys", _KEYS) if self._has_indexes else "none"
        keys = dice.randint(1, 3) if self._key in ("natural", "unique", "nullable unique") else 0
        self._key_columns = [self._column(is_key=True) for _ in range(keys)]
        self._columns = [*self._key_columns, *(self._column() for _ in range(dice.randint(1, 7)))]
        can_generate = self._has_indexes and self._engine != "MEMORY"
        self._generated = []
        if can_generate and dice.chance(0.4):
            if dice.chance(0.4):
                self._columns.append(_Column(quote_name(dice.name("c")), timestamp(dice), True, ""))
                self._generated.append(self._generate(self._columns[-1]))
            self._generated.append(self._generate(dice.choice(self._columns)))
        dice.shuffle(self._columns)
        self._has_mixed_sessions = not self._generated or dice.chance(0.15, "mixed-sessions")
        self._zone = zone if self._generated else dice.choice(ZONES)
        self._is_versioned = dice.is_mariadb and self._has_indexes and dice.chance(0.12, "history")

    def part(self) -> Part:
        dice = self._dice
        statements = [self._create()]
        if dice.since(mysql=(8, 0, 30)):
            statements.insert(0, f"SET sql_generate_invisible_primary_key = {self._key == 'hidden'}")
            statements.append("SET sql_generate_invisible_primary_key = OFF")
        for _ in range(dice.choice([0, 1, 8, 8, 12, 12, 20])):
            if self._has_mixed_sessions and dice.chance(0.3):
                mode = dice.choice([LAX_MODE, "", "NO_ZERO_DATE", f"{LAX_MODE},PAD_CHAR_TO_FULL_LENGTH"])
                statements.append(f"SET time_zone = '{dice.choice(ZONES)}', sql_mode = '{mode}'")
            statements += [self._insert()] * dice.choice([1, 1, 1, 2, 3] if self._key == "none" else [1])
        statements.append(f"SET time_zone = '{self._zone}', sql_mode = '{LAX_MODE}'")
        if self._is_versioned or (self._engine != "ARCHIVE" and dice.chance(0.3)):
            statements += [self._update(dice.choice(self._columns)), f"DELETE FROM {self._quoted} LIMIT 1"]
        if self._has_indexes:
            statements += [f"ALTER TABLE {self._quoted} {self._alteration()}" for _ in range(dice.choice([0, 1, 1, 2]))]
        # A replica computes generated columns and the times of row versions by itself, and CSV stores a TIMESTAMP in
        # the time zone of the session that writes it.
        write = None if self._generated or self._is_versioned or self._engine == "CSV" else self._write
        return Part(self._database, [self._name], statements, self._changes(), write, self._zone)

    def _column(self, *, is_key: bool = False) -> _Column:
        dice, kind = self._dice, random_type(self._dice)
        while (is_key and kind.key_part is None) or not self._can_store(kind):
            kind = random_type(dice)
        is_nullable = self._key == "nullable unique" if is_key else self._engine != "CSV" and dice.chance(0.7)
        attributes = f" DEFAULT {dice.choice(kind.defaults)}" if kind.defaults and dice.chance(0.3) else ""
        if (is_nullable or attributes) and dice.since(mysql=(8, 0, 23), mariadb=(10, 3)) and dice.chance(0.12):
            attributes += " INVISIBLE"
        if dice.chance(0.1):
            attributes += " COMMENT " + quote_text(dice.choice(["it's", "größe;\n", "a\\", "*/ AUTO_INCREMENT=5"]))
        return _Column(quote_name(dice.name("c")), kind, is_nullable, attributes)

    def _can_store(self, kind: ColumnType) -> bool:
        if self._engine == "CSV":  # it takes values of these types after which it cannot read the table
            return not kind.sql.startswith(("ENUM", "JSON")) and " COMPRESSED " not in kind.sql
        return self._engine != "MEMORY" or not kind.is_blob

    def _generate(self, base: _Column) -> str:
        dice = self._dice
        kind, expression = dice.choice(base.type.derived)
        storage = dice.choice(["STORED", "STORED", "VIRTUAL"])
        hidden = " INVISIBLE" if dice.since(mysql=(8, 0, 23), mariadb=(10, 3)) and dice.chance(0.15) else ""
        return f"{quote_name(dice.name('g'))} {kind} AS ({expression.format(base.name)}) {storage}{hidden}"

    def _create(self) -> str:
        dice = self._dice
        lines = [*(column.sql for column in self._columns), *self._generated]
        orders = ["", "", " DESC"] if self._engine == "INNODB" else [""]
        parts = ", ".join(column.key_part + dice.choice(orders) for column in self._key_columns)
        if self._key == "counter":
            lines.insert(0, "id BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY")
        elif self._key == "hidden" and dice.is_mariadb:
            lines.insert(0, "id INT AUTO_INCREMENT INVISIBLE PRIMARY KEY")
        elif parts:
            lines.append(f"{'PRIMARY' if self._key == 'natural' else 'UNIQUE'} KEY ({parts})")
        options = [f"ENGINE={self._engine}", dice.choice(_OPTIONS[self._engine])]
        if dice.chance(0.3):
            options.append("CHARACTER SET {} COLLATE `{}`".format(*dice.collation()))
        if dice.chance(0.2):
            options.append("COMMENT=" + quote_text("it's a\\ täble;\n"))
        if self._is_versioned:
            options.append("WITH SYSTEM VERSIONING")
        has_shapes = any(column.type.sql.startswith(("GEOMETRY", *SHAPES)) for column in self._columns)
        if self._key == "counter" and self._engine == "INNODB" and not has_shapes and dice.chance(0.4):
            ranges = "RANGE (id) (PARTITION low VALUES LESS THAN (4), PARTITION high VALUES LESS THAN MAXVALUE)"
            options.append(f"PARTITION BY {dice.choice(['HASH (id) PARTITIONS 3', 'KEY () PARTITIONS 2', ranges])}")
        return f"CREATE TABLE {self._quoted} ({', '.join(lines)}) {' '.join(filter(None, options))}"

    def _alteration(self) -> str:
        """Return a change to a table that has rows, which leaves traces that a new table lacks."""
        dice, column = self._dice, self._dice.choice(self._columns)
        name = quote_name(dice.name("k"))
        choices = [f"ADD {name} INT DEFAULT 7", f"ADD {name} VARCHAR(9) DEFAULT 'new' FIRST", "AUTO_INCREMENT = 1000"]
        if column.key_part:
            hidden = " IGNORED" if dice.is_mariadb else " INVISIBLE" if dice.since(mysql=(8, 0)) else ""
            index = f"ADD INDEX {name} ({column.key_part}"
            choices += [f"{index})", f"{index} DESC) COMMENT 'it''s'", f"{index}){hidden}"]
        if "CHAR" in column.type.sql and "utf8" in column.type.sql:
            choices.append(f"ADD FULLTEXT {name} ({column.name})")
        if dice.since(mysql=(8, 0, 16), mariadb=(10, 2)):
            choices.append(f"ADD CONSTRAINT {name} CHECK (LENGTH({column.name}) < 9999999 OR 'é''' = '')")
            choices.append(f"ADD {name} VARCHAR(20) DEFAULT (CONCAT('it''s', ' é'))")
        if dice.since(mysql=(8, 0, 13)):
            choices.append(f"ADD INDEX {name} ((ISNULL({column.name})))")
        if dice.is_mariadb and column.type.is_blob:
            choices.append(f"ADD UNIQUE {name} ({column.name}) USING HASH")
        return dice.choice(choices)

    def _value(self, column: _Column) -> str:
        return "NULL" if column.is_nullable and self._dice.chance(0.15) else column.type.value()

    def _insert(self) -> str:
        values = {column.name: self._value(column) for column in self._columns}
        if self._key == "counter" and self._dice.chance(0.2):
            values["id"] = self._dice.choice(["0", "4294967296", "9223372036854775808"])
        return f"INSERT IGNORE INTO {self._quoted} ({', '.join(values)}) VALUES ({', '.join(values.values())})"

    def _update(self, column: _Column, value: str = "") -> str:
        """Return a statement that changes one value, and no column with ON UPDATE besides."""
        value = value or self._value(column)
        kept = [f"{c.name} = {c.name}" for c in self._columns if "ON UPDATE" in c.attributes and c is not column]
        return f"UPDATE IGNORE {self._quoted} SET {', '.join([f'{column.name} = {value}', *kept])} LIMIT 1"

    def _write(self) -> str:
        # Without a key, a replica may not find a row by its values.
        if self._key != "counter" or self._dice.chance(0.5):
            return self._insert()
        return self._dice.choice(
            [self._update(self._dice.choice(self._columns)), f"DELETE FROM {self._quoted} LIMIT 1"]
        )

    def _changes(self) -> list[str]:
        dice, table = self._dice, self._quoted
        names = ", ".join(column.name for column in self._columns)
        one_row = f"(SELECT {names} FROM {table} LIMIT 1)"
        changes = [self._update(c, nudge.format(c.name)) for c in self._columns for nudge in c.type.nudges]
        changes += [
            self._insert(),
            f"DELETE FROM {table} LIMIT 1",
            f"INSERT INTO {table} ({names}) SELECT * FROM ({one_row} UNION ALL {one_row}) twice",
            f"ALTER TABLE {table} ADD extra INT",
        ]
        if (column := dice.choice(self._columns)).key_part:
            changes.append(f"ALTER TABLE {table} ADD INDEX extra ({column.key_part})")
        dice.shuffle(changes)
        return changes


LARGE_KEYS = (
    ("INT", "n - 500"),
    ("BIGINT UNSIGNED", "18446744073709551615 - n * 3"),
    ("DECIMAL(40,20)", "1 + n * 0.00000000000000000001"),
    ("FLOAT", "1 + n * 1.1920928955078125e-7"),
    ("DOUBLE", "n / 7e0"),
    ("BIT(40)", "n * 92"),
    ("VARBINARY(8)", "UNHEX(HEX(n * 2654435761 % 4294967296))"),
    ("VARCHAR(20) CHARACTER SET utf8mb4", "CONCAT(ELT(1 + n % 5, 'a', 'B', 'é''', '😀', '\\\\'), n)"),
    ("VARCHAR(20) CHARACTER SET cp1251", "CONCAT(UNHEX(HEX(128 + n % 128)), n)"),
    ("CHAR(20) CHARACTER SET utf16", "CONCAT(n, ELT(1 + n % 2, 'x', 'Y'))"),
    ("TIMESTAMP(3) DEFAULT '2001-01-01'", "FROM_UNIXTIME(1635638000 + n * 0.25)"),
    ("DATETIME(6)", "'2021-01-01' + INTERVAL n MICROSECOND"),
    ("TIME(1)", "SEC_TO_TIME(n - 9000.5)"),
)
_LARGE_PREFIXES = (
    ("ENUM('z', 'a', '2', '1')", "1 + n % 4"),
    ("SET('z', 'a')", "n % 4"),
    ("DATE", "ELT(1 + n % 3, '0000-00-00', '2021-02-30', '2021-03-01')"),
    ("CHAR(2)", "ELT(1 + n % 4, 'a', 'A', '', 'b')"),
    ("TINYINT", "0"),
)


def large_table(dice: Dice, database: str, rows: int) -> Part:
    """Return a table with enough rows for several chunks, and a key whose order is easy to get wrong."""
    name = dice.name("large")
    table = quote_name(name)
    columns = {"k": dice.deal("large keys", LARGE_KEYS)}
    if dice.chance(0.5):
        columns = {"p": dice.deal("large prefixes", _LARGE_PREFIXES), **columns}
    parts = ", ".join(column + dice.choice(["", "", " DESC"]) for column in columns)
    key = dice.choice([f"PRIMARY KEY ({parts})"] * 4 + [f"UNIQUE KEY ({parts})", f"KEY ({parts})"])
    definitions = ", ".join(f"{column} {kind} NOT NULL" for column, (kind, _) in columns.items())
    digits = " UNION ALL ".join(f"SELECT {digit} d" for digit in range(10))
    places = range(len(str(rows - 1)))
    numbers = f"SELECT {' + '.join(f'd{p}.d * {10**p}' for p in places)} n FROM " + ", ".join(
        f"({digits}) d{place}" for place in places
    )
    values = ", ".join(value for _, value in columns.values())
    statements = [
        f"CREATE TABLE {table} ({definitions}, n INT, a CHAR(9), b VARCHAR(9), {key}, KEY (n))",
        f"INSERT IGNORE INTO {table} SELECT {values}, n, n % 10, 'bc' FROM ({numbers}) numbers WHERE n < {rows}",
    ]
    row = dice.choice([0, rows - 2, dice.randrange(rows - 1)])
    changes = [
        f"UPDATE {table} SET a = IF(n = {row}, {(row + 1) % 10}, {row % 10}) WHERE n IN ({row}, {row + 1})",  # a swap
        f"UPDATE {table} SET a = CONCAT(a, 'b'), b = 'c' WHERE n = {row}",  # the same bytes in all
        f"UPDATE {table} SET b = 'bC' WHERE n = {row}",
        f"DELETE FROM {table} WHERE n = {row}",
    ]
    dice.shuffle(changes)

    def write() -> str:
        return f"UPDATE {table} SET b = '{dice.randrange(10**9)}' WHERE n IN ({dice.randrange(rows)}, {rows // 2})"

    return Part(database, [name], statements, changes, write if key.startswith("PRIMARY") else None)
