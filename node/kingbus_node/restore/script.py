"""The SQL that takes a server exactly to a restore target, or fails. It writes no binlog events, and makes its own
checks: the server's wait functions mean "at least", and can return before replication has even been refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.serve.dump.mysql_start import writer_uuids
from kingbus_node.source.metadata import unlogged_gtids
from kingbus_node.source.settings import abandoned_gtids, accepted_missing
from kingbus_node.store.entry import Json
from kingbus_node.store.state import KEY_SOURCE

if TYPE_CHECKING:
    from kingbus_node.restore.server import Restore

_SAME_ID: Final = "CONCAT('This server has server_id ', @@server_id, ', the same as a source: set another')"
_NEWER: Final = "This server has transactions past the end of the restore: use an older backup"
_PURGED: Final = "This server needs binlogs that were purged: use a newer backup"
_COLD: Final = "This server needs binlogs in cold storage: thaw {name} and older objects, or use a newer backup"
_EVENTS: Final = (
    "@@event_scheduler = 'ON' AND EXISTS (SELECT 1 FROM information_schema.EVENTS WHERE STATUS = 'ENABLED')"
)
_RUNS_EVENTS: Final = "This server runs the scheduled events of the backup: set event_scheduler=OFF, and reload it"
# Accounts from a dump take effect only after FLUSH PRIVILEGES; until then, a GRANT to one would stop replication.
# A copy of a replica keeps its delay, and a failover list of nodes that would serve past the target: hence RESET.
# MySQL has no IF outside stored programs, but its error for an invalid variable value quotes that value.
# Without a locale the client chooses latin1, which CONCAT_WS cannot mix with the server's utf8mb3 variables.
_MYSQL: Final = """\
  SET NAMES utf8mb4;
  SET @end = '{end}';
  SET @allowed = CONCAT_WS(',', @end, '{unlogged}', @besides, CONCAT(@@server_uuid, ':1-9223372036854775806'));
  SET completion_type = CASE
    WHEN FIND_IN_SET(@@server_uuid, '{uuids}')
      THEN CONCAT('This server has server_uuid ', @@server_uuid, ', the same as a source: delete auto.cnf')
    WHEN FIND_IN_SET(@@server_id, '{ids}') THEN {same_id}
    WHEN {events}
      THEN '{runs_events}'
    WHEN NOT GTID_SUBSET(@@GLOBAL.gtid_executed, @allowed)
      THEN CONCAT('{newer}. ', GTID_SUBTRACT(@@GLOBAL.gtid_executed, @allowed))
    WHEN NOT GTID_SUBSET('{purged}', @@GLOBAL.gtid_executed)
      THEN '{too_old}'
    WHEN NOT GTID_SUBSET('{abandoned}', @@GLOBAL.gtid_executed)
      THEN 'A forced source switch gave up {abandoned}: add that to gtid_purged'
    ELSE @@completion_type END;
  FLUSH LOCAL PRIVILEGES;
  RESET REPLICA ALL;
  CHANGE REPLICATION SOURCE TO SOURCE_HOST='{host}', SOURCE_PORT={port}, SOURCE_USER='{user}',
    SOURCE_PASSWORD='{password}', SOURCE_AUTO_POSITION=1, SOURCE_SSL=1;
  START REPLICA;
  DO WAIT_FOR_EXECUTED_GTID_SET(@end);
  STOP REPLICA;
  SET completion_type = IF(GTID_SUBSET(@end, @@GLOBAL.gtid_executed) AND GTID_SUBSET(@@GLOBAL.gtid_executed, @allowed),
    @@completion_type, 'This server is not at the restore target: see SHOW REPLICA STATUS');
  RESET REPLICA ALL;
  SELECT REPLACE(@@GLOBAL.gtid_executed, CHAR(10 USING ascii), '') AS 'Restored up to';
"""
# MASTER_GTID_WAIT compares only sequence numbers, which need not ascend across servers.
# The password is outside both blocks, because the client prints a block that fails.
_MARIADB: Final = """\
  -- gtid_slave_pos must be set to the position of the backup
  DELIMITER //
  BEGIN NOT ATOMIC
    DECLARE same_id TEXT DEFAULT {same_id};
    IF FIND_IN_SET(@@server_id, '{ids}') THEN
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = same_id;
    ELSEIF {events} THEN
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = '{runs_events}';
    ELSEIF {beyond} THEN
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = '{newer}';
    END IF;{deleted}
  END//
  FLUSH LOCAL PRIVILEGES//
  RESET SLAVE ALL//
  CHANGE MASTER TO MASTER_HOST='{host}', MASTER_PORT={port}, MASTER_USER='{user}',
    MASTER_PASSWORD='{password}', MASTER_USE_GTID=slave_pos, MASTER_SSL=1, MASTER_SSL_VERIFY_SERVER_CERT=0//
  BEGIN NOT ATOMIC
    START SLAVE;
    REPEAT DO SLEEP(1); UNTIL {at}
      OR (SELECT COUNT(*) FROM information_schema.PROCESSLIST
        WHERE USER = 'system user' AND COMMAND IN ('Connect', 'Slave_IO', 'Slave_SQL')) < 2
    END REPEAT;
    STOP SLAVE;
    IF NOT ({at}) THEN
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'This server is not at the restore target: see SHOW REPLICA STATUS';
    END IF;
    RESET SLAVE ALL;
    SELECT @@gtid_slave_pos AS 'Restored up to';
  END//
  DELIMITER ;
"""
# A backup whose position lacks a deleted domain was taken either before the domain's first use or after its deletion.
_DELETED_DOMAIN_CHECK: Final = """
    IF @@gtid_slave_pos NOT REGEXP '(^|,){last.domain}-' THEN
      IF {beyond} THEN
        SET GLOBAL gtid_slave_pos = CONCAT(@@gtid_slave_pos, ',{last}');
      ELSEIF {at} THEN
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'If the backup has the deleted domain, add {last} to gtid_slave_pos';
      END IF;
    END IF;"""
# A source that was loaded from a dump has the rows of older domains, but lists a domain only once it writes to it.
_UNLISTED_DOMAIN_CHECK: Final = """
    IF @@gtid_slave_pos NOT REGEXP '(^|,){domain}-' AND {beyond} THEN
      SIGNAL SQLSTATE '45000'
        SET MESSAGE_TEXT = 'The backup position lacks the older domain {domain}: add its GTID to gtid_slave_pos';
    END IF;"""
# A backup from after the switch has a GTID in that domain that the log did not have at the time of the switch.
_ABANDONED_CHECK: Final = """
    IF NOT {at} AND (@@gtid_slave_pos NOT REGEXP '(^|,){last.domain}-' OR {had} > 0) THEN
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'A forced source switch gave up GTIDs up to {last}: skip them';
    END IF;"""


def restore_script(restore: Restore, host: str, port: int, user: str, password: str, own_id: int = 0) -> str:
    """Return the SQL script that replays the restore on a server, up to the target. Call this before `restore` starts
    serving. Raises StoreError.
    """
    state = restore.state
    end, source = state.executed, state.metadata.get(KEY_SOURCE)
    ids = {str(source.get("server_id"))} if isinstance(source, dict) else set()
    ids.add(str(own_id))
    common = {"host": host, "port": port, "user": user, "password": password, "same_id": _SAME_ID, "newer": _NEWER}
    common |= {"events": _EVENTS, "runs_events": _RUNS_EVENTS}
    if not isinstance(end, MariadbState):
        uuids, unlogged = ",".join(sorted(writer_uuids(state))), unlogged_gtids(state)
        missing = GtidSet.parse(accepted_missing(state.metadata))  # the log has them, and the source never had
        sets = {"end": end, "unlogged": unlogged, "purged": state.purged or "", "abandoned": missing}
        common["too_old"] = _PURGED if restore.cold is None else _COLD.format(name=restore.cold.name.replace("'", "''"))
        return _MYSQL.format(**common, **sets, ids=",".join(ids), uuids=uuids)
    ids |= {str(gtid.server) for gtid in end}
    dropped = list(restore.deleted_domains())
    unnamed = {last.domain for last, _ in dropped}
    deleted = ""
    for last, before in dropped:
        named = (gtid for gtid in before.position().values() if gtid.domain not in unnamed)
        deleted += _DELETED_DOMAIN_CHECK.format(last=last, beyond=_is_beyond(before), at=_is_at(named))
    deleted += "".join(
        _UNLISTED_DOMAIN_CHECK.format(domain=domain, beyond=_is_beyond(then))
        for domain, then in restore.domain_starts()
    )
    deleted += "".join(_forced_switch_checks(state.metadata))
    at = _is_at(end.position().values())
    return _MARIADB.format(**common, ids=",".join(sorted(ids)), beyond=_is_beyond(end), at=at, deleted=deleted)


def _is_at(position: Iterable[MariadbGtid]) -> str:
    return " AND ".join(f"FIND_IN_SET('{gtid}', @@gtid_slave_pos)" for gtid in position) or "TRUE"


def _forced_switch_checks(metadata: Mapping[str, Json]) -> Iterator[str]:
    for switch in abandoned_gtids(metadata):
        assert isinstance(switch, list)
        missing, then = (MariadbState.parse(str(text)) for text in switch)
        for last in missing.position().values():
            had = _count_included(gtid for gtid in then if gtid.domain == last.domain)
            yield _ABANDONED_CHECK.format(last=last, at=_is_at([last]), had=had)


def _is_beyond(state: MariadbState) -> str:
    """Return SQL that is true if the server's position has a GTID that `state` lacks. Each GTID has two dashes."""
    return f"LENGTH(REGEXP_REPLACE(@@gtid_slave_pos, '[^-]', '')) / 2 > {_count_included(state)}"


def _count_included(state: Iterable[MariadbGtid]) -> str:
    """Return SQL that counts the GTIDs of the server's position that `state` includes."""
    number = "CAST(NULLIF(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<=^{0}-{1}-|,{0}-{1}-)[0-9]+'), '') AS UNSIGNED)"
    return "0" + "".join(f"\n        + IFNULL({number.format(*gtid)} <= {gtid.sequence}, 0)" for gtid in state)
