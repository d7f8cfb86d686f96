"""The SQL that takes a server exactly to a restore target, or fails. It writes no binlog events.

It checks the server (`script_checks`), changes some settings (`script_settings`), replicates until the server is at the
target or replication has stopped, and changes the settings back.

The script is frozen: it keeps working, byte for byte, and gets no new features. Those go into ``restore --into``. So
these three modules have their own statements and lists instead of `dbserver`'s, and a test pins their output.
"""

import json
import socket
import textwrap
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config.schema import ServeSettings
from kingbus_node.dbserver.dialect import quote, version_number
from kingbus_node.jobs.recovery.restore import script_checks
from kingbus_node.jobs.recovery.restore.script_checks import Check, is_at, is_beyond, lacks_domain
from kingbus_node.jobs.recovery.restore.script_settings import FILTERS, wanted_literals
from kingbus_node.jobs.recovery.restore.served_log import ListenerAccount, Restore, one_time_account, serve_options
from kingbus_node.serve.users import replication_user
from kingbus_node.store.errors import RestoreError
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address

_RETRIES: Final = 60  # one a second, before the server gives up connecting
_CHECKED_FILES: Final = 500  # a server that needs older binlogs learns of a gap in those only during its replay
_WIDTH: Final = 116

# Without a locale the client chooses latin1, which CONCAT_WS cannot mix with the server's utf8mb3 variables.
_SESSION: Final = """\
  SET NAMES utf8mb4;
  SET sql_mode = '', autocommit = 1, sql_log_bin = 0, group_concat_max_len = 65536, {time_limit} = 0;
  SET SESSION TRANSACTION READ WRITE;"""
# Versions differ in their variables, so the statements are built from those that the server has, with another value.
_CHANGE_SETTINGS: Final = """\
  SET @wanted = {wanted};
  SELECT CONCAT_WS(', ', 'SET @changed = 1',
      GROUP_CONCAT('@old_', name, ' = @@GLOBAL.', name, ', GLOBAL ', name, ' = ', new)),
    CONCAT_WS(', ', 'SET @changed = 0', GROUP_CONCAT('GLOBAL ', name, ' = @old_', name)) INTO @change, @undo
    FROM (SELECT VARIABLE_NAME AS name, IFNULL(VARIABLE_VALUE, '') AS old,
      JSON_UNQUOTE(JSON_EXTRACT(@wanted, CONCAT('$."', LOWER(VARIABLE_NAME), '"'))) AS new FROM {table}) AS settings
    WHERE new NOT IN (old, QUOTE(old));
  PREPARE change_settings FROM @change;
  EXECUTE change_settings;"""
_UNDO_SETTINGS: Final = """\
  PREPARE change_settings FROM @undo;
  EXECUTE change_settings;"""
# A replica disables every event that a replicated statement creates or alters.
_NAME_EVENTS: Final = """\
  SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) AS 'Disabled by the replay: ALTER EVENT ... ENABLE those that should run'
    FROM information_schema.EVENTS WHERE STATUS LIKE '%SIDE_DISABLED';"""

# Accounts from a dump take effect only after FLUSH PRIVILEGES; until then, a GRANT to one would stop replication.
# A copy of a replica keeps its delay, and a failover list of nodes that would serve past the target: hence RESET.
# MySQL has no IF outside stored programs, but its error for an invalid variable value quotes that value.
# Only a stored program can loop. One long query would keep its tables open, and block a replayed FLUSH TABLES.
_MYSQL: Final = """\
{session}
  SET @end = '{end}';
  SET @allowed = CONCAT_WS(',', @end, '{unlogged}', @besides, CONCAT(@@server_uuid, ':1-9223372036854775806'));
  SET completion_type = {checks}
    ELSE @@completion_type END;
  FLUSH LOCAL PRIVILEGES;
  RESET {replica} ALL;
  {change} TO {source}_HOST={host}, {source}_PORT={port}, {source}_USER={user},
    {source}_PASSWORD={password}, {source}_AUTO_POSITION=1, {source}_SSL=1,
    {source}_CONNECT_RETRY=1, {source}_RETRY_COUNT={retries};{tls}
  -- MySQL 5.7 has no filters for one channel: there they stay lifted until the server restarts
  CHANGE REPLICATION FILTER {filters} /*!80000 FOR CHANNEL '' */;
{change_settings}
  DROP PROCEDURE IF EXISTS mysql.kingbus_restore;
  DELIMITER //
  CREATE PROCEDURE mysql.kingbus_restore() SQL SECURITY INVOKER
    REPEAT SET @waiting = WAIT_FOR_EXECUTED_GTID_SET(@end, 1);
    UNTIL NOT @waiting OR NOT {is_running}
    END REPEAT//
  DELIMITER ;
  START {replica} /*!80000 FOR CHANNEL '' */;
  CALL mysql.kingbus_restore();
  STOP {replica};
  DROP PROCEDURE mysql.kingbus_restore;
{undo_settings}
  SET @done = GTID_SUBSET(@end, @@GLOBAL.gtid_executed) AND GTID_SUBSET(@@GLOBAL.gtid_executed, @allowed);
  SELECT LAST_ERROR_MESSAGE AS 'Replication error' FROM (
    SELECT LAST_ERROR_MESSAGE FROM performance_schema.replication_connection_status
    UNION SELECT LAST_ERROR_MESSAGE FROM performance_schema.replication_applier_status_by_coordinator
    UNION SELECT LAST_ERROR_MESSAGE FROM performance_schema.replication_applier_status_by_worker
  ) AS threads WHERE LAST_ERROR_MESSAGE <> '' AND NOT @done;
  SET completion_type = IF(@done, @@completion_type,
    'This server is not at the restore target: see SHOW {replica} STATUS');
  RESET {replica} ALL;
{name_events}
  SELECT REPLACE(@@GLOBAL.gtid_executed, CHAR(10 USING ascii), '') AS 'Restored up to';
  SET sql_log_bin = 1;
"""
_IS_RUNNING: Final = """(SELECT COUNT(*) FROM performance_schema.replication_connection_status AS receiver
        JOIN performance_schema.replication_applier_status AS applier USING (CHANNEL_NAME)
        WHERE CHANNEL_NAME = '' AND 'OFF' NOT IN (receiver.SERVICE_STATE, applier.SERVICE_STATE))"""
# Before 8.0, those tables are empty without performance_schema=ON.
_IS_RUNNING_BEFORE_8: Final = """IF(@@performance_schema, {},
      (SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND = 'Connect' AND USER <> 'unauthenticated user')
        >= 2 + @@slave_parallel_workers)"""
# Kingbus requires TLS 1.2, which 5.7 lacks if it was built with yaSSL.
_TLS_BEFORE_8: Final = """
  SET @tls = CONCAT('CHANGE MASTER TO MASTER_SSL=', @@tls_version REGEXP 'TLSv1.[23]');
  PREPARE choose_tls FROM @tls;
  EXECUTE choose_tls;"""
# MASTER_GTID_WAIT compares only sequence numbers, which need not ascend across servers.
# The password is outside the blocks, because the client prints a block that fails.
_MARIADB: Final = """\
  -- gtid_slave_pos must be set to the position of the backup
{session}
  SET @problem = {checks} END;
  DELIMITER //
  IF @problem IS NOT NULL THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = @problem; END IF//{domains}
  DELIMITER ;
  FLUSH LOCAL PRIVILEGES;
  RESET SLAVE ALL;
  CHANGE MASTER TO MASTER_HOST={host}, MASTER_PORT={port}, MASTER_USER={user},
    MASTER_PASSWORD={password}, MASTER_USE_GTID=slave_pos, MASTER_SSL=1, MASTER_SSL_VERIFY_SERVER_CERT=0,
    MASTER_CONNECT_RETRY=1, IGNORE_SERVER_IDS=(), DO_DOMAIN_IDS=(), IGNORE_DOMAIN_IDS=();
{change_settings}
  START SLAVE;
  SET @retries = 0;
  DELIMITER //
  REPEAT
    DO SLEEP(1);
    SELECT IF(VARIABLE_VALUE = 'ON', 0, @retries + 1) INTO @retries
      FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME = 'Slave_running';
  UNTIL {at} OR @retries > {retries}
    OR {threads} < 2
  END REPEAT//
  DELIMITER ;
  STOP SLAVE;
{undo_settings}
  DELIMITER //
  IF NOT ({at}) THEN
    SHOW SLAVE STATUS;
    SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'This server is not at the restore target: see SHOW REPLICA STATUS';
  END IF//
  DELIMITER ;
  RESET SLAVE ALL;
{name_events}
  SELECT @@gtid_slave_pos AS 'Restored up to';
  SET sql_log_bin = 1;
"""
# A backup whose position lacks a deleted domain was taken either before the domain's first use or after its deletion.
_DELETED_DOMAIN: Final = """
  IF {lacks} THEN
    IF {beyond} THEN
      SET GLOBAL gtid_slave_pos = CONCAT(@@gtid_slave_pos, ',{last}');
    ELSEIF {at} THEN
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'If the backup has the deleted domain, add {last} to gtid_slave_pos';
    END IF;
  END IF//"""
_SIGNAL: Final = """
  IF {0.condition} THEN
    SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = {0.message};
  END IF//"""


def start_serving(
    restore: Restore, serve: ServeSettings, address: Address, directory: Path, *, one_time_user: bool
) -> str:
    """Start serving `restore`, and return the SQL script that replays it on a server. Use the node's users if they are
    readable here.
    """
    # --sql sets `one_time_user`, so that the script is complete: the passwords of the node's users are not filled in.
    user = None if one_time_user else replication_user(serve.users_file)
    account = one_time_account(directory, "restore") if user is None else ListenerAccount(user, "…", serve.users_file)
    host = socket.gethostname() if address.host in ("0.0.0.0", "::") else address.host
    text = restore_script(restore, host, address.port, account.user, account.password, own_id=serve.server_id)
    restore.serve(serve_options(serve, address, directory, account))
    return text


def restore_script(restore: Restore, host: str, port: int, user: str, password: str, own_id: int = 0) -> str:
    """Return the SQL script that replays the restore on a server, up to the target. `own_id` is the server id with
    which the restore is served. Call this before `restore` starts serving. Raises StoreError.
    """
    restore.list_files(restore.state.file_id - _CHECKED_FILES)
    state = restore.state
    end = restore.state.executed
    assert end is not None
    if state.metadata.by_position:
        raise RestoreError("the source had no GTIDs at the target, and a replay with SQL needs them. Use --into")
    flavor = end.flavor
    common = {
        "session": _SESSION.format(time_limit="max_execution_time" if flavor is Flavor.MYSQL else "max_statement_time"),
        "checks": _case(script_checks.checks(restore, flavor, own_id)),
        "change_settings": _CHANGE_SETTINGS.format(
            wanted=_wanted_settings(state), table=script_checks.VARIABLES_TABLE[flavor]
        ),
        "undo_settings": _UNDO_SETTINGS,
        "name_events": _NAME_EVENTS,
        "host": quote(host),
        "port": port,
        "user": quote(user),
        "password": quote(password),
        "retries": _RETRIES,
    }
    if flavor is Flavor.MARIADB:
        at = is_at(MariadbState.expect(end).position().values())
        threads = script_checks.MARIADB_THREADS
        return _MARIADB.format(**common, domains=_mariadb_domains(restore), at=at, threads=threads)
    return _MYSQL.format(
        **common,
        **_mysql_dialect(state),
        end=end,
        unlogged=state.unlogged,
        filters=_wrap(", ".join(f"{name.upper()}=()" for name in FILTERS)),
    )


def _case(checks: Iterable[Check]) -> str:
    return "CASE" + "".join(f"\n    WHEN {condition}\n      THEN {message}" for condition, message in checks)


def _wanted_settings(state: LogState) -> str:
    """Return an SQL string with a JSON object of the `wanted_literals`."""
    return _wrap(quote(json.dumps(wanted_literals(state), separators=(", ", ":"))))


def _mysql_dialect(state: LogState) -> dict[str, str]:
    """Return the parts of the script that depend on the version, which is taken to be the source's."""
    version = version_number(state.metadata.source.version)
    parts = {"replica": "REPLICA", "source": "SOURCE", "change": "CHANGE REPLICATION SOURCE"}
    # An unknown version is empty, and gets the newest syntax.
    if () < version < (8, 0, 23):
        parts = {"replica": "SLAVE", "source": "MASTER", "change": "CHANGE MASTER"}
    if () < version < (8,):
        return parts | {"is_running": _IS_RUNNING_BEFORE_8.format(_IS_RUNNING), "tls": _TLS_BEFORE_8}
    return parts | {"is_running": _IS_RUNNING, "tls": ""}


def _mariadb_domains(restore: Restore) -> str:
    """Return the statements that add deleted domains to the server's position, and then check its domains."""
    dropped = list(restore.deleted_domains())
    unnamed = {last.domain for last, _ in dropped}
    text = ""
    for last, before in dropped:
        named = (gtid for gtid in before.position().values() if gtid.domain not in unnamed)
        lacks = lacks_domain(last.domain)
        text += _DELETED_DOMAIN.format(last=last, lacks=lacks, beyond=is_beyond(before), at=is_at(named))
    return text + "".join(map(_SIGNAL.format, script_checks.mariadb_domain_checks(restore)))


def _wrap(text: str) -> str:
    """Break a list into lines. Its items have no spaces."""
    return "\n    ".join(textwrap.wrap(text, _WIDTH - 28, break_long_words=False, break_on_hyphens=False))
