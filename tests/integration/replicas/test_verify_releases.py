"""A replica of the next release equals its source, as it must in the middle of a rolling upgrade."""

import re

import pytest
from support.commands import run

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.jobs.copies.logins import Endpoint
from kingbus_node.jobs.copies.verify.compare import compare_servers
from kingbus_node.util.addresses import Address

UNLOGGED = "SET sql_log_bin = 0"
APPLICATION = (
    "CREATE DATABASE {0}",
    "CREATE DATABASE {0}_text CHARACTER SET utf8mb4",
    "USE {0}",
    (
        "CREATE TABLE users (id INT(11) UNSIGNED AUTO_INCREMENT PRIMARY KEY, name VARCHAR(50) NOT NULL DEFAULT '', "
        "mail VARCHAR(50) CHARACTER SET utf8mb3, code BINARY(2) DEFAULT 'ab', kind ENUM('a', 'b') DEFAULT 'a', "
        "doc JSON, ok BOOL DEFAULT TRUE, made TIMESTAMP DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, "
        "token CHAR(36) DEFAULT (CONCAT('x', 'y')), low VARCHAR(50) AS (LOWER(name)), "
        "city VARCHAR(9) AS (JSON_UNQUOTE(JSON_EXTRACT(doc, '$.city'))), CHECK (name <> 'x' AND id2 IN (1, 2)), "
        "id2 INT, mask BINARY(2) DEFAULT 0xFF27, UNIQUE (mail), FULLTEXT (name)) CHARACTER SET utf8mb4"
    ),
    (
        "CREATE TABLE orders (id INT, user INT UNSIGNED, day DATE, total DECIMAL(9, 2) CHECK (total >= 0), "
        "note TEXT, PRIMARY KEY (id, day)) PARTITION BY RANGE (YEAR(day)) "
        "(PARTITION old VALUES LESS THAN (2020), PARTITION new VALUES LESS THAN MAXVALUE)"
    ),
    "CREATE TABLE tags (user INT UNSIGNED, FOREIGN KEY (user) REFERENCES users (id) ON DELETE CASCADE)",
    "CREATE TABLE spread (id INT PRIMARY KEY) PARTITION BY KEY () PARTITIONS 2",
    """INSERT INTO users (name, doc) VALUES ('Ann', '{{"city": "Oslo"}}')""",
    "INSERT INTO orders VALUES (1, 1, '2021-01-01', 5, 'first')",
    (
        "CREATE VIEW totals AS SELECT u.name, COUNT(*), SUM(o.total) total, GROUP_CONCAT(o.note ORDER BY o.id) notes "
        "FROM users u LEFT JOIN orders o ON o.user = u.id WHERE u.name LIKE 'A%' AND NOT u.ok IS NULL "
        "GROUP BY u.name HAVING total > 1 ORDER BY 1 LIMIT 9"
    ),
    (
        "CREATE VIEW labels AS SELECT CAST(id AS CHAR) a, CONVERT(mail USING utf8mb4) b, CONCAT(name, ' ', mail) c, "
        "CASE WHEN ok THEN 'y' ELSE 'n' END d, IFNULL(mail, '') e, DATE_FORMAT(made, '%Y') f, NOW() g, "
        "made + INTERVAL 1 DAY h, JSON_EXTRACT(doc, '$.a') i, SUBSTRING(name, 1, 2) j, name REGEXP 'a' k FROM users "
        "WHERE id IN (SELECT user FROM orders) AND NOT EXISTS (SELECT 1 FROM tags WHERE user = id) AND ok"
    ),
    (
        "CREATE VIEW ranks AS WITH recent AS (SELECT * FROM orders WHERE day BETWEEN '2020-01-01' AND CURDATE()) "
        "SELECT id, ROW_NUMBER() OVER (PARTITION BY user ORDER BY total DESC) n FROM recent UNION ALL SELECT 0, 0"
    ),
    (
        "CREATE VIEW others AS SELECT DISTINCT id, (SELECT MAX(day) FROM orders) a, COALESCE(doc, 1) b, -id % 2 c, "
        "TRIM(name) d, ROUND(id / 3, 1) e, IF(name <=> mail, TRUE, NULL) f, DATEDIFF(made, '2020-01-01') g, "
        "EXISTS (SELECT 1 FROM tags) h, CAST(made AS DATE) i, TIMESTAMPDIFF(DAY, made, NOW()) j, LEFT(name, 1) k "
        "FROM users JOIN (SELECT user, AVG(total) t FROM orders GROUP BY user) o ON o.user = id "
        "WHERE id NOT IN (SELECT user FROM tags) AND name NOT LIKE 'x%' AND kind NOT IN ('a', 'b') AND NOT ok "
        "OR id > ALL (SELECT user FROM tags) OR NOT EXISTS (SELECT 1 FROM spread) OR id NOT BETWEEN 1 AND 2"
    ),
    "CREATE VIEW lonely AS SELECT id FROM users WHERE NOT EXISTS (SELECT 1 FROM tags WHERE user = id)",
    "CREATE FUNCTION greet(who VARCHAR(9)) RETURNS VARCHAR(20) CHARSET utf8mb4 DETERMINISTIC RETURN CONCAT('a', who)",
    "CREATE FUNCTION plain() RETURNS TEXT DETERMINISTIC RETURN 'a'",
    "CREATE PROCEDURE buy(IN n INT) BEGIN UPDATE orders SET total = total + n; END",
    "CREATE TRIGGER named BEFORE INSERT ON users FOR EACH ROW SET NEW.name = TRIM(NEW.name)",
    "CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM tags",
    *(f"CREATE USER {{0}}_{name} IDENTIFIED BY 'pw'" for name in ("app", "owner", "dump", "admin")),
    "CREATE ROLE {0}_reader",
    "GRANT SELECT ON {0}.* TO {0}_reader",
    "GRANT {0}_reader TO {0}_app",
    "GRANT SELECT (name), INSERT ON users TO {0}_app",
    "GRANT EXECUTE ON PROCEDURE buy TO {0}_app",
    "GRANT ALL ON orders TO {0}_app",
    "GRANT ALL ON {0}.* TO {0}_owner",
    "GRANT SELECT, RELOAD, PROCESS, LOCK TABLES, REPLICATION CLIENT ON *.* TO {0}_dump",
    "GRANT ALL ON *.* TO {0}_admin",
    "REVOKE SUPER, REPLICATION SLAVE ON *.* FROM {0}_admin",  # with these, an account may differ anyway
)
CHANGES = {
    "ALTER VIEW early.ranks AS SELECT 1 id, 2 n": "view early.ranks",
    "REVOKE INSERT ON late.* FROM late_owner": "account 'late_owner'@'%'",
    "REVOKE PROCESS ON *.* FROM early_dump": "account 'early_dump'@'%'",
    "ALTER DATABASE late_text COLLATE utf8mb4_bin": "database late_text",
}


def create_application(server, name):
    server.sql(*(statement.format(name) for statement in APPLICATION))


def upgrade(pool, server, release):
    server.stop()
    server.binaries = pool.new_server(release).binaries
    server.start(timeout=400)
    if server.flavor is Flavor.MARIADB:
        # Only some programs have a launcher, and this one looks for the other two beside its own name.
        launcher = server.binaries.dump.read_text()
        for name in ("mariadb", "mariadb-check", "mariadb-upgrade"):
            program = pool.directory / name
            program.write_text(re.sub(r"--argv0 \S+", f"--argv0 {program}", launcher.replace("mariadb-dump", name)))
            program.chmod(0o755)
        run(program, "--no-defaults", "-h127.0.0.1", f"-P{server.port}", "-uroot", "--force", "--skip-ssl")


def compare(source, replica):
    wait_caught_up(source, replica)
    actual, expected = (Endpoint(Login("root"), Address("127.0.0.1", one.port)) for one in (replica, source))
    return compare_servers(actual, expected, Observer())


@pytest.mark.long
@pytest.mark.parametrize(
    ("release", "newer"), [("mysql-8.0", "mysql-8.4"), ("mysql-8.4", "mysql-9.7"), ("mariadb-10.11", "mariadb-11.8")]
)
def test_upgraded_replica_is_equal_until_it_is_changed(pool, release, newer):
    source, replica = pool.server(release), pool.server(release)
    replicate(replica, Upstream(source.port))
    create_application(source, "early")
    if source.flavor is Flavor.MARIADB:
        source.sql(
            "CREATE TABLE early.prices (id INT PRIMARY KEY, n INT) WITH SYSTEM VERSIONING",
            "INSERT INTO early.prices VALUES (1, 1), (2, 2)",
            "UPDATE early.prices SET n = 3 WHERE id = 1",
        )
    wait_caught_up(source, replica)
    upgrade(pool, replica, newer)
    replica.sql("START REPLICA")
    create_application(source, "late")
    verdict = compare(source, replica)
    assert list(map(str, [*verdict.differences, *verdict.uncompared])) == []
    replica.sql(UNLOGGED, *CHANGES)
    verdict = compare(source, replica)
    assert {finding.name.label for finding in (*verdict.differences, *verdict.uncompared)} == set(CHANGES.values())
