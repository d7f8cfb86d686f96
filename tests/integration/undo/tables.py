"""Statements that create and change the tables on which tests undo mistakes."""

GENERATED = (
    "CREATE TABLE t (id INT PRIMARY KEY, n INT, m INT, g INT AS (n * m) STORED, v INT AS (g + 1), KEY (g), KEY (v)); "
    "INSERT INTO t (id, n, m) VALUES (1, 1, 1), (2, 2, 2)"
)
KEYLESS = "CREATE TABLE t (n INT, s TEXT, f FLOAT); INSERT INTO t VALUES (1, 'a', 0.1), (1, 'a', 0.1), (1, 'A', NULL)"
TRIGGER = (
    "CREATE TABLE log (id INT AUTO_INCREMENT PRIMARY KEY); "
    "CREATE TRIGGER i AFTER INSERT ON t FOR EACH ROW INSERT INTO log VALUES (); "
    "CREATE TRIGGER u AFTER UPDATE ON t FOR EACH ROW INSERT INTO log VALUES (); "
    "CREATE TRIGGER d AFTER DELETE ON t FOR EACH ROW INSERT INTO log VALUES ()"
)
VALUES = {
    "BIGINT UNSIGNED ZEROFILL": "18446744073709551615",
    "DECIMAL(30,11)": "-1234567890123456789.00000000012",
    "FLOAT": "1.1",
    "DOUBLE": "-1.3334068204046554e231",
    "BIT(10)": "b'1000000001'",
    "YEAR": "0",
    "DATE": "'2026-02-00'",
    "TIME(4)": "'-01:02:03.0405'",
    "DATETIME(3)": "'0000-00-00'",
    "TIMESTAMP(6) NULL": "'2026-12-22 14:03:07.000001'",
    "ENUM('a', 'b*/')": "'b*/'",
    "SET('x', 'y', 'z')": "'x,z'",
    "BINARY(4)": "X'ff00'",
    "VARCHAR(20) CHARSET latin1": "'zwölf\\\\ '''",
    "VARCHAR(20) CHARSET sjis": "'表示'",
    "TEXT": "CONCAT(REPEAT('😀', 99), CHAR(10))",
    "MEDIUMBLOB": "REPEAT(X'00fe', 40000)",
    "POINT": "POINT(1, 2)",
    "JSON": '\'{"a": [1, 2.0, "ü", null]}\'',
}
COLUMNS = [f"c{number}" for number in range(len(VALUES))]
ALL_TYPES = (
    f"CREATE TABLE t (id INT PRIMARY KEY, {', '.join(map(' '.join, zip(COLUMNS, VALUES, strict=True)))}); "
    "SET sql_mode = ''; " + "; ".join(f"INSERT INTO t VALUES ({n}, {', '.join(VALUES.values())})" for n in (1, 2))
)
EVERY_KIND = (
    "SET sql_mode = ''; BEGIN; DELETE FROM t WHERE id = 1; "
    f"UPDATE t SET {', '.join(f'{column} = NULL' for column in COLUMNS)}; "
    f"INSERT INTO t VALUES (3, {', '.join(VALUES.values())}); COMMIT"
)
