"""A node responds to SQL statements like a real server: with the same column names, types and nullability, the same
error codes and messages and, unless they describe the server itself, the same rows.
"""

from contextlib import closing

import pymysql
import pytest
from support.clients.responses import SqlResponse, run_statements

from clients.conftest import Chains
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect

MYSQL, MARIADB = "mysql-9.7", "mariadb-10.11"

SAME = (
    "SHOW BINLOG EVENTS",
    "SHOW BINLOG EVENTS LIMIT 5",
    "SHOW BINLOG EVENTS LIMIT 2, 3",
    "SHOW BINLOG EVENTS LIMIT 3 OFFSET 2",
    "SHOW BINLOG EVENTS LIMIT 0",
    "SHOW BINLOG EVENTS IN '{file}'",
    "SHOW BINLOG EVENTS IN '{file}' FROM 4 LIMIT 1, 2",
    "SHOW BINLOG EVENTS IN '{file}' FROM 0 LIMIT 2",
    "SHOW BINLOG EVENTS IN '{file}' FROM 130",
    "SHOW BINLOG EVENTS IN '{file}' FROM 99999999",
    "SHOW BINLOG EVENTS IN 'nothing.000001'",
    "SHOW BINLOG EVENTS IN {file}",
    "SHOW BINLOG EVENTS FROM 4 LIMIT 2",
    "SHOW VARIABLES LIKE 'binlog_checksum'",
    "SHOW GLOBAL VARIABLES LIKE 'BINLOG\\_CHECKSUM'",
    "SHOW SESSION VARIABLES LIKE 'log_bi_'",
    "SHOW VARIABLES LIKE 'no_such_variable'",
    "SHOW GLOBAL VARIABLES WHERE Variable_name = 'binlog_checksum'",
    "SHOW VARIABLES WHERE variable_name IN ('log_bin', 'binlog_format')",
    "SHOW VARIABLES WHERE `Variable_name` LIKE 'binlog_check%' AND Value = 'CRC32'",
    "SHOW VARIABLES WHERE Variable_name = 'log_bin' OR Variable_name = \"binlog_format\"",
    "SHOW VARIABLES WHERE Variable_name = 'log_bin' AND Value <> 'OFF'",
    "SHOW VARIABLES WHERE NOT Variable_name LIKE '%' OR (Variable_name = 'log_bin' AND Value != 'x')",
    "SHOW VARIABLES WHERE Variable_name NOT LIKE '%a%' AND Variable_name NOT IN ('x') AND Variable_name = 'log_bin'",
    "SHOW VARIABLES WHERE nothing = 1",
    "SHOW VARIABLES LIKE log_bin",
    "SHOW STATUS LIKE 'no_such_variable'",
    "SHOW STATUS LIKE 'Compression%'",
    "SHOW WARNINGS",
    "SHOW ERRORS",
    "SHOW COUNT(*) WARNINGS",
    "SHOW COUNT(*) ERRORS",
    "SELECT nope; SHOW WARNINGS",
    "SELECT nope; SHOW ERRORS LIMIT 1",
    "SELECT nope; SHOW COUNT(*) ERRORS",
    "SELECT nope; SELECT @@error_count",
    "SELECT nope; SELECT 1; SHOW WARNINGS",
    "SELECT @@version AS v, @@binlog_checksum",
    "select @@GLOBAL.Log_Bin , @@session.autocommit, @@sql_log_bin",
    "SELECT @@log_bin x",
    "SELECT @@log_bin 'x y'",
    "SELECT @@`log_bin`",
    "SELECT @@global.nope",
    "SELECT @@nope",
    "SELECT @nothing",
    "SET @a = 1, @b = 'x', @c = 1.5, @d = NULL; SELECT @a, @b, @c, @d",
    "SET @a = @@global.binlog_checksum, @`a b` := 5; SELECT @A, @`a b`",
    "SET @a = -5; SELECT @a",
    "SELECT 1, 'text', 1.5, NULL, -1, TRUE, FALSE, 18446744073709551615",
    "SELECT VERSION(), version() AS v",
    "SELECT DATABASE()",
    "SELECT 1 FROM DUAL",
    'SELECT 1 AS `a`, 2 AS "b" LIMIT 1',
    "SELECT /* c */ 1 -- tail",
    "/*!40101 SET NAMES utf8mb4 */",
    "/* nothing */",
    "SET NAMES 'latin1'",
    "SET NAMES nonsense",
    "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci",
    "SET autocommit = 0; SELECT @@autocommit",
    "SET SESSION wait_timeout = 100; SELECT @@wait_timeout",
    "SET wait_timeout = 'x'",
    "SET nope = 5",
    "SET GLOBAL nope = 1",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    "SET SESSION TRANSACTION READ ONLY, ISOLATION LEVEL NONSENSE",
    "SET sql_select_limit = 0; SELECT 1",
    "SET sql_select_limit = 0; SELECT 1 LIMIT 1",
    "SET sql_select_limit = 1; SHOW VARIABLES LIKE 'auto_increment%'",
    "SET character_set_results = NULL; SELECT @@character_set_results",
    "SET character_set_results = nonsense",
    "SET NAMES latin1; SELECT @@character_set_client, @@collation_connection",
    "SET NAMES utf8; SELECT @@character_set_results, @@collation_connection",
    "SET NAMES ucs2",
    "SET max_allowed_packet = 1024",
    "SET long_query_time = 1.5, group_concat_max_len = 4096; SELECT @@long_query_time, @@group_concat_max_len",
    "SET @a = @@autocommit; SELECT @a",
    "SELECT CONCAT('a', 1, 1.5, @@autocommit), CONCAT('a', NULL), CONCAT_WS(',', 'a', NULL, 'b')",
    "SELECT REPLACE('abcb', 'b', 'xx'), REPLACE('a', '', 'x'), IFNULL(@@report_user, @@time_zone)",
    "SELECT CONCAT()",
    "SELECT TIMEDIFF('2026-01-01 00:00:00', '2026-01-02 01:30:05')",
    "BEGIN",
    "COMMIT",
    "START TRANSACTION",
    "KILL 99999999",
    "KILL CONNECTION 99999999",
    "KILL QUERY 99999999",
    "SET @" + "x" * 65 + " = 1",
    "KILL",
    "PURGE BINARY LOGS TO 'nothing'",
    "PURGE BINARY LOGS TO '{file}'",
    "PURGE BINARY LOGS",
    "PURGE BINARY LOGS BEFORE '2000-01-01 00:00:00'",
    "FROB",
    "SHOW NOTHING",
    "SELECT 1;",
    "SELECT * FROM mysql.nope",
)
"""Statements with identical responses. Those before a semicolon set up the last one on the same connection."""

SAME_OF_MYSQL = (
    "SHOW BINARY LOGS",
    "SHOW BINARY LOG STATUS",
    "SHOW REPLICA STATUS FOR CHANNEL 'nothing'",
    "SHOW REPLICA 'x' STATUS",
    "SELECT @@GLOBAL.gtid_mode, @@GLOBAL.gtid_executed, @@GLOBAL.gtid_purged, @@gtid_next, @@global.gtid_owned",
    "SELECT @@global.log_replica_updates, @@binlog_row_image, @@binlog_row_metadata",
    "SELECT GTID_SUBSET('', ''), GTID_SUBTRACT('3e11fa47-71ca-11e1-9e33-c80aa9429562:1-3', '')",
    "SELECT GTID_SUBTRACT('3e11fa47-71ca-11e1-9e33-c80aa9429562:1-3', '3e11fa47-71ca-11e1-9e33-c80aa9429562:2')",
    "SHOW VARIABLES LIKE 'protocol_compression_algorithms'",
    "SELECT @@session.server_id",
    "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE; SELECT @@transaction_isolation",
    "SET TRANSACTION READ ONLY; SELECT @@transaction_read_only",
)
SAME_OF_MARIADB = (
    "SHOW MASTER STATUS",
    "SHOW BINLOG STATUS",
    "SET SESSION TRANSACTION READ ONLY, ISOLATION LEVEL READ COMMITTED; SELECT @@tx_isolation, @@tx_read_only",
    "SET STATEMENT max_statement_time = 2.5 FOR SELECT @@max_statement_time",
    "SET STATEMENT max_statement_time = 2.5 FOR SELECT 1; SELECT @@max_statement_time",
    "SET STATEMENT max_statement_time = 9, lock_wait_timeout = 5 FOR SHOW MASTER STATUS",
    "SET STATEMENT nope = 1 FOR SELECT 1",
    "SET STATEMENT max_statement_time = 1 FOR",
    "SHOW SLAVE STATUS FOR CHANNEL 'x'",
    "SHOW SLAVE 'x' STATUS",
    "SHOW REPLICA 'x' STATUS",
    "SHOW SLAVE x STATUS",
    "SHOW SLAVE 'x' HOSTS",
    "SHOW SLAVE 'x' STATUS FOR CHANNEL 'x'",
    "SELECT @@GLOBAL.gtid_domain_id, @@gtid_binlog_pos, @@gtid_binlog_state, @@gtid_current_pos, @@gtid_slave_pos",
    "SELECT @@GLOBAL.gtid_mode",
    "SELECT @@GLOBAL.server_uuid",
    "SHOW STATUS LIKE 'binlog_snapshot_%'",
    "SELECT BINLOG_GTID_POS('{file}', 4)",
    "SELECT BINLOG_GTID_POS('{file}', '4')",
    "SELECT BINLOG_GTID_POS(NULL, 4)",
    "SELECT BINLOG_GTID_POS('{file}')",
)

COLUMNS = (
    "SHOW BINARY LOGS",
    "SHOW VARIABLES LIKE 'server_id'",
    "SHOW STATUS LIKE 'Uptime%'",
    "SHOW PROCESSLIST",
    "SHOW FULL PROCESSLIST",
    "SELECT UNIX_TIMESTAMP()",
    "SELECT USER(), CURRENT_USER(), CONNECTION_ID()",
    "SELECT @@GLOBAL.server_id, @@server_id AS x, @@version_comment, @@hostname, @@read_only, @@port",
    "SELECT @@max_allowed_packet, @@wait_timeout, @@sql_mode, @@time_zone, @@character_set_server",
    "SELECT @@collation_server, @@lower_case_table_names",
    "SELECT NOW()",
)
"""Statements whose rows describe the server itself, so that only the columns are compared."""
COLUMNS_OF_MYSQL = (
    "SHOW REPLICAS",
    "SHOW REPLICA STATUS",
    "SHOW REPLICA STATUS FOR CHANNEL ''",
    "SELECT @@GLOBAL.server_uuid, @@global.super_read_only",
)
COLUMNS_OF_MARIADB = (
    "SHOW SLAVE HOSTS",
    "SHOW REPLICA HOSTS",
    "SHOW SLAVE STATUS",
    "SHOW SLAVE '' STATUS",
    "SHOW ALL SLAVES STATUS",
)

LOGINS = {
    "connector-j": (
        (
            "/* mysql-connector-j */SELECT @@session.auto_increment_increment AS auto_increment_increment, "
            "@@character_set_server AS character_set_server, @@collation_server AS collation_server, "
            "@@init_connect AS init_connect, @@interactive_timeout AS interactive_timeout, "
            "@@lower_case_table_names AS lower_case_table_names, @@max_allowed_packet AS max_allowed_packet, "
            "@@net_write_timeout AS net_write_timeout, @@sql_mode AS sql_mode, @@system_time_zone AS system_time_zone, "
            "@@time_zone AS time_zone, @@{tx}_isolation AS transaction_isolation, @@wait_timeout AS wait_timeout"
        ),
        "SET NAMES utf8mb4",
        "SET character_set_results = NULL",
        "SET autocommit=1",
        "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "SELECT @@session.{tx}_isolation, @@session.{tx}_read_only",
        "SET SQL_SELECT_LIMIT=DEFAULT",
        "SHOW WARNINGS",
    ),
    "mariadb-connector-j": (
        (
            "set autocommit=1,sql_mode=CONCAT(@@sql_mode,',STRICT_TRANS_TABLES'),session_track_system_variables = "
            "CONCAT(@@global.session_track_system_variables,',{tx}_isolation'),NAMES utf8mb4"
        ),
        "set time_zone='+00:00',@@session.{tx}_read_only=1,@@session.{tx}_isolation='READ-COMMITTED'",
        "SELECT @@max_allowed_packet,@@system_time_zone,@@time_zone,@@auto_increment_increment",
        "SELECT @@sql_mode, @@{tx}_isolation, @@{tx}_read_only",
        "SHOW VARIABLES WHERE Variable_name IN ('max_allowed_packet','system_time_zone','time_zone')",
    ),
    "go-sql-driver": (
        "SELECT @@max_allowed_packet",
        "SET NAMES utf8mb4 COLLATE utf8mb4_unicode_ci",
        "SET time_zone = '+00:00', autocommit = true, innodb_lock_wait_timeout = 5",
        "SELECT @@collation_connection, @@innodb_lock_wait_timeout",
    ),
    "rust-sqlx": (
        (
            "SET sql_mode=(SELECT CONCAT(@@sql_mode, ',PIPES_AS_CONCAT,NO_ENGINE_SUBSTITUTION')),time_zone='+00:00',"
            "NAMES utf8mb4 COLLATE utf8mb4_unicode_ci;"
        ),
        "SELECT @@time_zone, @@collation_connection",
    ),
    "rust-mysql-async": ("SELECT @@max_allowed_packet,@@wait_timeout", "SELECT IFNULL(@@socket, '') AS own"),
    "dotnet-mysqlconnector": ("SET NAMES utf8mb4;", "SELECT CONNECTION_ID() AS own, VERSION();"),
    "dotnet-connector-net": (
        (
            "SELECT @@max_allowed_packet, @@character_set_client, @@character_set_connection, @@license AS own, "
            "@@sql_mode, @@lower_case_table_names, @@autocommit"
        ),
        "SELECT TIMEDIFF(NOW(), UTC_TIMESTAMP())",
        "SET NAMES utf8mb4",
        "SET character_set_results=NULL",
    ),
    "nodejs-mysql2-sequelize": ("SET time_zone = '+00:00'", "SELECT VERSION() as `version`"),
    "nodejs-mariadb": (
        "SET NAMES utf8mb4",
        "SELECT @@system_time_zone stz, @@time_zone tz",
        "SET time_zone='+01:00'",
        "SET @@net_write_timeout=600,@@autocommit=1",
        "SELECT @@net_write_timeout",
    ),
}
"""What drivers send after they have logged in. A column named ``own`` has a value that describes the server itself."""


def both(chains: Chains, release: str, statement: str) -> tuple[SqlResponse, SqlResponse]:
    """Return the responses of the source and the node."""
    chain = chains(release)
    chain.wait_node()
    sql = statement.format(file=chain.source.binary_logs()[0])
    theirs = run_statements(chain.source.port, "root", "", sql)
    ours = run_statements(chain.node.port, REPLICATION_USER, REPLICATION_PASSWORD, sql)
    return theirs, ours


@pytest.mark.parametrize(
    ("release", "statement"),
    [(MYSQL, one) for one in SAME + SAME_OF_MYSQL] + [(MARIADB, one) for one in SAME + SAME_OF_MARIADB],
)
def test_response_matches_real_server(release: str, statement: str, chains: Chains) -> None:
    theirs, ours = both(chains, release, statement)
    assert ours == theirs


@pytest.mark.parametrize(
    ("release", "statement"),
    [(MYSQL, one) for one in COLUMNS + COLUMNS_OF_MYSQL] + [(MARIADB, one) for one in COLUMNS + COLUMNS_OF_MARIADB],
)
def test_columns_match_real_server(release: str, statement: str, chains: Chains) -> None:
    theirs, ours = both(chains, release, statement)
    assert not ours.error
    assert ours.columns == theirs.columns


@pytest.mark.parametrize("driver", LOGINS)
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_driver_login_statements_match_real_server(release: str, driver: str, chains: Chains) -> None:
    chain = chains(release)
    chain.wait_node()

    def log_in(port):
        answers = []
        opened = connect(port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
        with closing(opened) as connection, connection.cursor(pymysql.cursors.DictCursor) as cursor:
            for statement in LOGINS[driver]:
                cursor.execute(statement.format(tx="tx" if release == MARIADB else "transaction"))
                answers.append([{**row, "own": type(row.get("own"))} for row in cursor.fetchall()])
        return answers

    assert log_in(chain.node.port) == log_in(chain.source.port)


@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_collations_have_the_ids_of_a_real_server(release: str, chains: Chains) -> None:
    """Connector/NET runs SHOW COLLATION at login."""
    theirs, ours = ({row[:5] for row in response.rows} for response in both(chains, release, "SHOW COLLATION"))
    assert ours <= theirs
    assert {row[2] for row in ours} >= {8, 33, 45, 63, 224}


@pytest.mark.parametrize(
    ("statement", "same"),
    [
        ("SHOW MASTER STATUS", "SHOW BINARY LOG STATUS"),
        ("show master logs", "SHOW BINARY LOGS"),
        ("SHOW SLAVE HOSTS", "SHOW REPLICAS"),
        ("Show Slave Status", "SHOW REPLICA STATUS"),
        ("purge master logs to '{file}'", "PURGE BINARY LOGS TO '{file}'"),
    ],
)
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_master_slave_and_source_replica_syntax_are_equivalent(
    release: str, statement: str, same: str, chains: Chains
) -> None:
    chain = chains(release)
    chain.wait_node()
    file = chain.source.binary_logs()[0]
    user = (REPLICATION_USER, REPLICATION_PASSWORD)
    old, new = (run_statements(chain.node.port, *user, sql.format(file=file)) for sql in (statement, same))
    assert (old.error, new.error) == ("", "")
    assert [column[1:] for column in old.columns] == [column[1:] for column in new.columns]
