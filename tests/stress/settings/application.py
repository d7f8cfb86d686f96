"""An application with an ordinary account. Its statements leave the data as they find it."""

from collections.abc import Mapping
from contextlib import closing

import pymysql

from kingbus_node.demo.servers.instance import Server

_USER = "shopper"
_SCHEMA = (
    "CREATE DATABASE shop CHARACTER SET utf8mb4",
    "USE shop",
    "CREATE TABLE items (id INT PRIMARY KEY, name VARCHAR(2000), code CHAR(5), sold TIMESTAMP NULL, n INT)",
    "INSERT INTO items VALUES (1, 'a', 'x', '2020-06-01 12:00:00', 1), (2, 'B', 'y', NULL, 1)",
    "INSERT INTO items VALUES (3, LPAD('z', 900, 'c'), 'z', NULL, 2), (4, LPAD('a', 900, 'c'), 'z', NULL, 2)",
    "CREATE TABLE orders (id INT PRIMARY KEY, item INT CHECK (item > 0), FOREIGN KEY (item) REFERENCES items (id))",
    "CREATE TABLE stopwords (value VARCHAR(30) PRIMARY KEY) CHARACTER SET latin1",
    "CREATE TABLE texts (id INT PRIMARY KEY, body TEXT, FULLTEXT (body))",
    "INSERT INTO texts VALUES (1, 'green apple'), (2, 'green pear')",
    "CREATE VIEW codes AS SELECT code, n FROM items",
    "CREATE PROCEDURE descend(n INT) BEGIN IF n > 0 THEN CALL descend(n - 1); END IF; END",
    "/*M! CREATE TABLE prices (id INT PRIMARY KEY) WITH SYSTEM VERSIONING */ /*!80000 DO 1 */",
    "/*M! INSERT INTO prices VALUES (1) */ /*!80000 DO 1 */",
    "CREATE ROLE auditor",
    f"CREATE USER {_USER}",
    f"GRANT ALL ON shop.* TO {_USER}",
    f"GRANT ALL ON scratch.* TO {_USER}",
    f"GRANT auditor TO {_USER}",
)


def _with_table(definition: str, *statements: str) -> tuple[str, ...]:
    return f"CREATE TEMPORARY TABLE t {definition}", *statements, "COMMIT", "DROP TEMPORARY TABLE t"


def _rolled_back(*statements: str) -> tuple[str, ...]:
    return "BEGIN", *statements, "ROLLBACK AND NO CHAIN NO RELEASE"


def _with_engine(definition: str) -> tuple[str, ...]:
    return f"CREATE TABLE scratch.t {definition}", "SHOW CREATE TABLE scratch.t", "DROP TABLE IF EXISTS scratch.t"


STATEMENTS: Mapping[str, tuple[str, ...]] = {
    "init_connect": ("SELECT @greeting, CHARSET('a')",),
    "time_zone": ("SELECT FROM_UNIXTIME(86400), UNIX_TIMESTAMP('2020-01-01'), sold FROM items WHERE id = 1",),
    "lc_time_names": ("SELECT DATE_FORMAT('2020-03-01', '%W %M'), DAYNAME('2020-03-02')",),
    "lc_messages": ("DO missing", "SHOW ERRORS"),
    "default_week_format": ("SELECT WEEK('2000-01-01'), WEEK('2008-12-31'), WEEK('2017-01-01'), WEEK('2019-01-02')",),
    "div_precision_increment": ("SELECT 1 / 7, AVG(id) FROM items",),
    "windowing_use_high_precision": (
        "SELECT VARIANCE(id * 1e15 + 0.1e0) OVER (ORDER BY id ROWS 1 PRECEDING) FROM items ORDER BY id",
    ),
    "sql_mode": (
        "SELECT 'a' || 'b', 1 / 0, '\\\\', '' IS NULL, NOT 1 BETWEEN -5 AND 5, CAST('10:00:00.9' AS TIME)",
        'SELECT "id", LENGTH(code) FROM items WHERE id = 1',
        "SELECT CAST(0 AS UNSIGNED) - 1",
        "SELECT COUNT(*) FROM (SELECT id FROM items GROUP BY n) AS groups_",
        "SELECT CAST('2020-02-31' AS DATE), CAST('0000-00-00' AS DATE), CAST('2020-00-01' AS DATE)",
        *_rolled_back("UPDATE items SET code = 'too long', n = n + 1, id = id + n * 10 WHERE id = 4"),
    ),
    "character_set_server collation_server default_collation_for_utf8mb4 old_mode old": (
        "CREATE DATABASE scratch",
        "SHOW CREATE DATABASE scratch",
        "SELECT COLLATION(CONVERT('a' USING utf8mb4)), CHARSET(CONVERT('a' USING utf8)), 'a' = 'a '",
    ),
    "default_storage_engine enforce_storage_engine explicit_defaults_for_timestamp sql_quote_show_create "
    "sql_require_primary_key sql_generate_invisible_primary_key innodb_force_primary_key show_create_table_verbosity": (
        *_with_engine("(changed TIMESTAMP, r REAL, name VARCHAR(5))"),
    ),
    "innodb_default_row_format innodb_strict_mode default_tmp_storage_engine": (
        *_with_table("(name VARCHAR(900) CHARACTER SET latin1 PRIMARY KEY)", "SHOW CREATE TABLE t"),
        *_with_table("(id INT PRIMARY KEY) KEY_BLOCK_SIZE = 3"),
    ),
    "log_bin_trust_function_creators automatic_sp_privileges": (
        "CREATE FUNCTION scratch.f() RETURNS INT DETERMINISTIC RETURN 1",
        "DROP DATABASE scratch",
    ),
    "auto_increment_increment auto_increment_offset sql_auto_is_null": _with_table(
        "(id INT AUTO_INCREMENT PRIMARY KEY)",
        "INSERT INTO t VALUES (NULL), (0), (NULL)",
        "SELECT id FROM t WHERE id IS NULL",
        "SELECT id FROM t ORDER BY id",
    ),
    "autocommit completion_type": ("SELECT 1 FROM items WHERE id = 1", "SAVEPOINT s", "ROLLBACK TO s", "COMMIT"),
    "transaction_isolation tx_isolation": ("SELECT @@transaction_isolation", "SELECT @@tx_isolation"),
    "group_concat_max_len": ("SELECT LENGTH(GROUP_CONCAT(name, name ORDER BY id)) FROM items",),
    "block_encryption_mode": (
        "SELECT HEX(AES_ENCRYPT('text', 'key'))",
        "SELECT HEX(AES_ENCRYPT('text', 'key', REPEAT('v', 16)))",
    ),
    "max_allowed_packet": ("SELECT LENGTH(REPEAT('a', 2000)), LENGTH(REPEAT('a', 2000000))",),
    "sql_select_limit": ("SELECT a.id, b.id, c.id FROM items a, items b, items c ORDER BY 1, 2, 3",),
    "max_join_size": (
        "SELECT SUM(a.n + b.n + c.n + d.n + e.n + f.n) FROM items a, items b, items c, items d, items e, items f",
    ),
    "max_sort_length": ("SELECT id FROM items ORDER BY name, id",),
    "cte_max_recursion_depth max_recursive_iterations": (
        "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 990) SELECT MAX(n) FROM c",
    ),
    "max_sp_recursion_depth": ("CALL descend(1)", "CALL descend(20)"),
    "max_error_count sql_notes note_verbosity sql_if_exists": (
        "SELECT SUM(CONCAT('x', 0 * a.id * b.id * c.id) + 0) FROM items a, items b, items c",  # any plan warns alike
        "SHOW WARNINGS",
        "DROP TEMPORARY TABLE IF EXISTS missing",
        "SHOW WARNINGS",
        "DROP TEMPORARY TABLE missing",
    ),
    "sql_safe_updates updatable_views_with_limit": _rolled_back(
        "UPDATE items SET n = 7", "UPDATE codes SET n = 8 WHERE n = 7 LIMIT 9"
    ),
    "foreign_key_checks check_constraint_checks": _rolled_back(
        "INSERT INTO orders VALUES (1, 99)", "INSERT INTO orders VALUES (2, -1)"
    ),
    "ft_boolean_syntax": ("SELECT id FROM texts WHERE MATCH (body) AGAINST ('+green -pear' IN BOOLEAN MODE)",),
    "default_regex_flags regexp_time_limit regexp_stack_limit": (
        "SELECT 'a b' REGEXP 'a b', CONCAT('a', CHAR(10 USING utf8mb4), 'b') REGEXP 'a.b'",
        "SELECT REGEXP_SUBSTR('aaa', 'a+'), REPEAT('a', 14) REGEXP '(a+)+b'",
    ),
    "activate_all_roles_on_login mandatory_roles": ("SELECT CURRENT_ROLE()",),
    "system_versioning_asof": ("SELECT id FROM prices",),
    "max_points_in_geometry": ("SELECT LENGTH(ST_Buffer_Strategy('point_circle', 2000))",),
    "max_prepared_stmt_count": ("PREPARE s FROM 'SELECT 1'", "DEALLOCATE PREPARE s"),
    "max_heap_table_size": _with_table(
        "(id INT PRIMARY KEY, pad CHAR(255)) ENGINE = MEMORY",
        "INSERT INTO t SELECT a.id * 1000 + b.id * 100 + c.id * 10 + d.id, '' FROM items a, items b, items c, items d",
    ),
    "alter_algorithm": (
        "CREATE TABLE notes (id INT PRIMARY KEY, n INT) ENGINE = InnoDB",
        "ALTER TABLE notes MODIFY n BIGINT",
        "DROP TABLE notes",
    ),
    "old_passwords": ("SELECT PASSWORD('a')",),
}
"""The statements, under the names of the variables that they were written for. Those are drawn more often."""

type Answers = Mapping[tuple[int, str], object]


def create(server: Server) -> None:
    server.sql(*_SCHEMA)


def ask(server: Server) -> Answers:
    """Run all statements in a new session that keeps the server's defaults. An error's number is an answer, too."""
    options = {"autocommit": None, "conv": {}, "use_unicode": False, "ssl_disabled": True, "read_timeout": 120}
    connection = pymysql.connect(host="127.0.0.1", port=server.port, user=_USER, database="shop", **options)
    answers = {}
    with closing(connection), connection.cursor() as cursor:
        for key in enumerate(statement for group in STATEMENTS.values() for statement in group):
            try:
                answers[key] = cursor.execute(key[1]), cursor.fetchall()
            except pymysql.MySQLError as error:
                answers[key] = f"error {error.args[0] if connection.open else 'disconnected'}"
                if not connection.open:  # completion_type = RELEASE
                    connection.connect()
    return answers


def changed_answers(before: Answers, after: Answers) -> list[str]:
    return [
        f"{key[1]}: {answer!s:.300}, and then {after[key]!s:.300}"
        for key, answer in before.items()
        if after[key] != answer
    ]
