"""The errors with which a dump is refused, for both flavors.

On error 1236 a replica stops and shows the message instead of reconnecting. DBAs search for that message and monitoring
matches it, so wherever MySQL 9.7.4 or MariaDB 10.11.19 has the same error, its exact text is used. As on those servers,
errors raised after the dump has started end with `Coordinates`.
"""

from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.constants import FIRST_POSITION, Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.wire.errors import BinlogsPurgedError, ErrorCode, MySQLError, NotServingError, error

_MESSAGE_LIMIT: Final = 511
"""MySQL's buffer for an error message holds this many bytes (MYSQL_ERRMSG_SIZE - 1); longer ones are cut."""

_GTIDS_LIMIT: Final = 200
"""The maximum length of a GTID set quoted in a message."""

_PURGED: Final = (
    "Cannot replicate because the source purged required binary logs. Replicate the missing transactions from "
    "elsewhere, or provision a new replica from backup. Consider increasing the source's binary log expiration period. "
)
_AHEAD: Final = (
    "Replica has more GTIDs than the source has, using the source's SERVER_UUID. This may indicate that the the last "
    "binary log file was truncated or lost, e.g., after a power failure when sync_binlog != 1. The source may have "
    "rolled back transactions that were already replicated to the replica. Replicate any transactions that source has "
    "rolled back from replica to source, and/or commit empty transactions on source to account for transactions that "
    "have been committed on source but are not included in GTID_EXECUTED."
)
IRREPLACEABLE_GTID: Final = "Failed to replace GTID event with backwards-compatible event: corrupt event."
"""MariaDB's message for a transaction that cannot be sent to a replica without GTID support. Takes coordinates."""
_NOT_IN_BINLOG: Final = "Error: connecting slave requested to start from GTID {}, which is not in the master's binlog"


def fatal_dump_error(message: str) -> MySQLError:
    """Return error 1236 (ER_MASTER_FATAL_ERROR_READING_BINLOG), on which the replica stops and shows `message`."""
    return error(ErrorCode.MASTER_FATAL_ERROR_READING_BINLOG, message)


@dataclass(slots=True)
class Coordinates:
    """A dump's position, as appended to error messages."""

    flavor: Flavor
    requested: str  # the file name that the client sent
    start: int  # the position that the client sent
    file: str = ""  # the file being read
    before: int = 0  # the end (MySQL) or start (MariaDB) of the last event read
    last: int = 0  # the position at which reading stopped

    def append_to(self, message: str) -> str:
        # MySQL prints the path in its index file, MariaDB the name alone (and its basename of '' is '.').
        mariadb = self.flavor is Flavor.MARIADB
        path = self.file if mariadb else f"./{self.file}"
        requested = self.requested or ("." if mariadb else "")
        return (
            f"{message}; the first event '{requested}' at {self.start}, the last event read from '{path}' at "
            f"{self.before}, the last byte read from '{path}' at {self.last}."
        )

    def fatal_error(self, message: str) -> MySQLError:
        """Return error 1236 with `message` and the coordinates."""
        return fatal_dump_error(self.append_to(message))


# -- both flavors ------------------------------------------------------------------------------------------------------


def retryable_error(cause: MySQLError) -> MySQLError:
    """Return ER_SERVER_SHUTDOWN in place of `cause`, so that the replica reconnects: the data may still arrive."""
    text = f"The requested binlogs may not have reached this node yet; reconnect. If they never do: {cause.message}"
    return error(ErrorCode.SERVER_SHUTDOWN, text[:_MESSAGE_LIMIT])


def purged_between(flavor: Flavor, missing: ExecutedSet, next_file: str) -> MySQLError:
    """Return the error for a client that uses file and position and may lack the gap before the file `next_file`."""
    gtids = f"up to {missing}" if flavor is Flavor.MARIADB else str(missing)
    listed = f"'{gtids}'" if len(gtids) <= _GTIDS_LIMIT else "too many to print here"
    return BinlogsPurgedError(
        f"Cannot replicate because the {_source(flavor)} purged required binary logs: the missing transactions are "
        f"{listed}. Replicate them from elsewhere, or provision a new {_replica(flavor)} from backup. Then resume "
        f"at {next_file}, position {FIRST_POSITION}"
    )


def corrupt_entry() -> MySQLError:
    """Return ER_SERVER_SHUTDOWN for a corrupt entry, which is never sent until it is repaired."""
    text = "The next events are corrupt in this node's log and not repaired yet; reconnect, or use another node"
    return error(ErrorCode.SERVER_SHUTDOWN, text)


def archive_unavailable() -> MySQLError:
    """Return ER_SERVER_SHUTDOWN for binlogs that cannot be fetched from the archive, so that replicas reconnect."""
    text = "Cannot fetch the requested binlogs from the archive now; reconnect. See the node's log for the cause"
    return NotServingError(text)


def same_identity_as_source(name: str) -> MySQLError:
    """Return the error for a restored server whose server_id or server_uuid, `name`, is that of a source."""
    if name.isdecimal():
        advice = "set another server_id in its my.cnf"
        return fatal_dump_error(
            f"This server has server_id {name}, like the source of these binlogs, and would skip them: {advice}"
        )
    advice = "delete auto.cnf from its data directory, and restart it"
    return fatal_dump_error(
        f"This server has server_uuid {name}, like the source of these binlogs, and would reuse GTIDs: {advice}"
    )


def past_restore_target(gtids: str) -> MySQLError:
    """Return the error for a restored server that already has transactions past the restore target."""
    listed = gtids if len(gtids) <= _GTIDS_LIMIT else "too many to print here"
    return fatal_dump_error(
        f"This server already has transactions past the end of the restore ({listed}): use an older backup"
    )


def _source(flavor: Flavor) -> str:
    return "master" if flavor is Flavor.MARIADB else "source"


def _replica(flavor: Flavor) -> str:
    return "slave" if flavor is Flavor.MARIADB else "replica"


def _use_gtids(flavor: Flavor) -> str:
    return "MASTER_USE_GTID = slave_pos" if flavor is Flavor.MARIADB else "SOURCE_AUTO_POSITION = 1"


def unknown_file() -> MySQLError:
    """Return the error for a file name that no retained binlog has."""
    return BinlogsPurgedError("Could not find first log file name in binary log index file")


def checksum_unknown(at: Coordinates) -> MySQLError:
    """Return the error for a file with checksums and a client that did not SET a checksum algorithm."""
    client = _replica(at.flavor).capitalize()
    message = (
        f"{client} can not handle replication events with the checksum that {_source(at.flavor)} is configured to log"
    )
    return at.fatal_error(message)


def duplicate_replica_error(at: Coordinates) -> MySQLError:
    """Return the error for the older connection of a replica that has reconnected."""
    if at.flavor is Flavor.MARIADB:
        text = at.append_to("A slave with the same server_uuid/server_id is already connected")
        return error(ErrorCode.SLAVE_SAME_ID, text)
    return at.fatal_error("A replica with the same server_uuid/server_id as this replica has connected to the source")


def bogus_event(at: Coordinates) -> MySQLError:
    """Return the error for a position inside an event, where the length read is less than an event header."""
    return at.fatal_error("bogus data in log event")


def oversized_event(at: Coordinates) -> MySQLError:
    """Return the error for a position inside an event, where the length read exceeds the maximum."""
    server = _source(at.flavor)
    return at.fatal_error(f"log event entry exceeded max_allowed_packet; Increase max_allowed_packet on {server}")


def truncated_event(at: Coordinates) -> MySQLError:
    """Return the error for a position inside an event, where the length read extends past the end of the file."""
    return at.fatal_error(
        f"binlog truncated in the middle of event; consider out of disk space on {_source(at.flavor)}"
    )


def skipped_range(flavor: Flavor, file: str, position: int, before: int) -> MySQLError:
    """Return the error for a position in a range that the source skipped because the log had those transactions."""
    return fatal_dump_error(
        f"Position {position} of {file} is not available: the transactions after position {before} are in earlier "
        f"files on this server. A replica that moves here from another server must use GTIDs ({_use_gtids(flavor)})"
    )


def no_fresh_table_ids(file: str, position: int) -> MySQLError:
    """Return the error for a dump that would send a table id that it has sent for an earlier source's table."""
    return NotServingError(
        f"The source has changed, and the transaction at {file}:{position} cannot be given new table ids. If that is "
        "a compressed transaction, and the reader stops here again, give its user uncompress_events: true"
    )


# -- table filters and uncompress_events ------------------------------------------------------------------------------


def _rewriting_of(info: ConnectionInfo) -> str:
    if info.tables is None and not info.uncompress_events:
        return f"User '{info.user}' lacks keep_table_ids while the source compresses its binlog"
    return f"User '{info.user}' has {'uncompress_events' if info.tables is None else 'a table filter'}"


def cannot_rewrite(info: ConnectionInfo, client: str) -> MySQLError:
    """Return the error for a kind of client that cannot be sent rewritten events."""
    return fatal_dump_error(f"{_rewriting_of(info)}, and so cannot serve {client}. Connect as another user")


def replica_by_position(info: ConnectionInfo, flavor: Flavor) -> MySQLError:
    """Return the error for a replica that would get more bytes than its position accounts for."""
    cause = "has uncompress_events" if info.uncompress_events else "has a table filter, and the source compresses"
    return fatal_dump_error(
        f"User '{info.user}' {cause}. A replica that connects by file and position would miscount the uncompressed "
        f"events: use GTIDs ({_use_gtids(flavor)})"
    )


def filter_not_ready() -> MySQLError:
    text = "A table filter needs the source's lower_case_table_names, which the cluster has not read yet; reconnect"
    return error(ErrorCode.SERVER_SHUTDOWN, text)


def user_changed() -> MySQLError:
    return NotServingError("The table filter or uncompress_events of this user has changed; reconnect")


def unfilterable_transaction(
    info: ConnectionInfo, gtid: str | None, place: str, reason: str, *, skippable: bool
) -> MySQLError:
    """Return the error for a transaction that can be neither sent nor hidden. `reason` completes "it …"."""
    if gtid and skippable:
        reason += ". To send it as an empty transaction, add its GTID to the user's tables.skip_gtids"
    elif skippable:
        reason += ". To get past it, start the reader at the next transaction"
    name = f"transaction {gtid}" if gtid else "the transaction"
    return fatal_dump_error(f"{_rewriting_of(info)}, and cannot get {name} at {place}: it {reason}")


# -- MySQL -------------------------------------------------------------------------------------------------------------


def position_before_first() -> MySQLError:
    return fatal_dump_error("Client requested source to start replication from position < 4")


def position_past_end() -> MySQLError:
    return fatal_dump_error("Client requested source to start replication from position > file size")


def malformed_gtid_set() -> MySQLError:
    """Return the error for an invalid GTID set in COM_BINLOG_DUMP_GTID."""
    return error(ErrorCode.MALFORMED_GTID_SET_ENCODING, "Malformed GTID set encoding.")


def purged_gtids_error(replica: GtidSet, missing: GtidSet) -> MySQLError:
    """Return the error for a replica that lacks `missing`, which are in purged files."""
    sets = (
        f"The GTID set sent by the replica is '{replica.format(_UUID_SEPARATOR)}', and the missing transactions are "
        f"'{missing.format(_UUID_SEPARATOR)}'"
    )
    if len(_PURGED) + len(sets) > _MESSAGE_LIMIT + 1:  # a message just over the limit is truncated instead
        sets = (
            "The GTID sets and the missing purged transactions are too long to print in this message. For more "
            "information, please see the source's error log or the manual for GTID_SUBTRACT"
        )
    return BinlogsPurgedError((_PURGED + sets)[:_MESSAGE_LIMIT])


_UUID_SEPARATOR: Final = ",\n"  # as MySQL separates uuids in messages


def discarded_transactions(gtids: GtidSet) -> MySQLError:
    """Return the error for a replica that has transactions which a log reset discarded."""
    listed = f"'{gtids}'" if len(str(gtids)) <= _GTIDS_LIMIT else "(too many to print here)"
    return fatal_dump_error(
        f"Replica has transactions that the source never had and that this server discarded in a log reset: {listed}. "
        "Rebuild the replica from a backup of the source"
    )


def replica_ahead() -> MySQLError:
    """Return the error for a replica that has GTIDs with the source's UUID that the source lacks."""
    return fatal_dump_error(_AHEAD[:_MESSAGE_LIMIT])


def gtid_mode_not_on(mode: str) -> MySQLError:
    return fatal_dump_error(
        "The replication sender thread cannot start in AUTO_POSITION mode: this server has "
        f"GTID_MODE = {mode} instead of ON."
    )


def may_lack_anonymous() -> MySQLError:
    """Return the error for a GTID dump that would skip anonymous transactions which the replica may not have."""
    return fatal_dump_error(
        "Cannot replicate anonymous transaction when AUTO_POSITION = 1: the replica has no GTID that follows the "
        "source's transactions without one, so it may lack them. Replicate by file and position until it has a later "
        "transaction, or provision it from a newer backup."
    )


def anonymous_transaction(file: str, position: int) -> MySQLError:
    """Return the error for a transaction without a GTID in a GTID dump."""
    return fatal_dump_error(
        f"Cannot replicate anonymous transaction when AUTO_POSITION = 1, at file {file}, position {position}."
    )


# -- MariaDB -----------------------------------------------------------------------------------------------------------


def impossible_position(requested: str, position: int) -> MySQLError:
    """Return the error for a position below 4 or past the end of the file."""
    return fatal_dump_error(
        f"Client requested master to start replication from impossible position; the first event '{requested}' at "
        f"{position}, the last event read from '{requested}' at 4, the last byte read from '{requested}' at 4."
    )


def malformed_gtid_position() -> MySQLError:
    """Return the error for an invalid @slave_connect_state or @slave_until_gtid."""
    return error(ErrorCode.INCORRECT_GTID_STATE, "Could not parse GTID list")


def duplicate_domain(gtid: MariadbGtid, other: MariadbGtid) -> MySQLError:
    """Return the error for a GTID position with two GTIDs in one domain."""
    text = f"GTID {gtid} and {other} conflict (duplicate domain id {gtid.domain})"
    return error(ErrorCode.DUPLICATE_GTID_DOMAIN, text)


def state_not_found() -> MySQLError:
    """Return the error for a GTID position that is older than the oldest file."""
    return BinlogsPurgedError(
        "Could not find GTID state requested by slave in any binlog files. Probably the slave state is too old and "
        "required binlog files have been purged."
    )


def not_in_binlog(gtid: MariadbGtid) -> MySQLError:
    """Return the error for a replica that is ahead."""
    return fatal_dump_error(_NOT_IN_BINLOG.format(gtid))


def diverged_error(gtid: MariadbGtid) -> MySQLError:
    """Return the error for a missing GTID whose domain has already reached its sequence number."""
    return fatal_dump_error(
        _NOT_IN_BINLOG.format(gtid)
        + ". Since the master's binlog contains GTIDs with higher sequence numbers, it probably means that the slave "
        "has diverged due to executing extra erroneous transactions"
    )


def sequence_gap(gtid: MariadbGtid) -> MySQLError:
    """Return the gtid_strict_mode error for a GTID that falls in a gap of the sequence numbers."""
    return fatal_dump_error(
        f"The binlog on the master is missing the GTID {gtid} requested by the slave (even though both a prior and a "
        "subsequent sequence number does exist), and GTID strict mode is enabled"
    )
