"""Protocol errors, with the number, SQLSTATE and message that a real server would send.

Numbers and SQLSTATEs are from MySQL's "Server Error Message Reference", and apply to MariaDB too. The messages are the
servers' own, because people search for them and clients match on them.
"""

from enum import IntEnum
from typing import Final, Self

from kingbus_node.wire import limits

GENERAL_SQLSTATE: Final = "HY000"


class ErrorCode(IntEnum):
    """Server error numbers that a node sends, each with its SQLSTATE unless that is the general one."""

    sqlstate: str

    def __new__(cls, number: int, sqlstate: str = GENERAL_SQLSTATE) -> Self:
        code = int.__new__(cls, number)
        code._value_ = number
        code.sqlstate = sqlstate
        return code

    CON_COUNT = 1040, "08004"
    OUT_OF_RESOURCES = 1041
    HANDSHAKE = 1043, "08S01"
    DBACCESS_DENIED = 1044, "42000"
    ACCESS_DENIED = 1045, "28000"
    NO_DB = 1046, "3D000"
    UNKNOWN_COM = 1047, "08S01"
    SERVER_SHUTDOWN = 1053, "08S01"
    BAD_FIELD = 1054, "42S22"
    TOO_LONG_IDENT = 1059, "42000"
    PARSE = 1064, "42000"
    EMPTY_QUERY = 1065, "42000"
    NO_SUCH_THREAD = 1094
    KILL_DENIED = 1095
    NO_TABLES_USED = 1096
    WRONG_DB_NAME = 1102, "42000"
    UNKNOWN_ERROR = 1105
    UNKNOWN_TABLE = 1109, "42S02"
    UNKNOWN_CHARACTER_SET = 1115, "42000"
    TOO_MANY_FIELDS = 1117
    NONEXISTING_GRANT = 1141, "42000"
    TABLEACCESS_DENIED = 1142, "42000"
    NO_SUCH_TABLE = 1146, "42S02"
    NET_PACKET_TOO_LARGE = 1153, "08S01"
    NET_PACKETS_OUT_OF_ORDER = 1156, "08S01"
    NET_READ_INTERRUPTED = 1159, "08S01"
    UNKNOWN_SYSTEM_VARIABLE = 1193
    GLOBAL_VARIABLE = 1229
    ERROR_WHEN_EXECUTING_COMMAND = 1220
    SPECIFIC_ACCESS_DENIED = 1227, "42000"
    WRONG_ARGUMENTS = 1210
    WRONG_VALUE_FOR_VAR = 1231, "42000"
    WRONG_TYPE_FOR_VAR = 1232, "42000"
    NO_MASTER_CONNECTION = 1617  # MariaDB's
    NO_CHANNEL = 3074
    NOT_SUPPORTED_YET = 1235, "42000"
    MASTER_FATAL_ERROR_READING_BINLOG = 1236
    INCORRECT_GLOBAL_LOCAL_VAR = 1238
    NOT_SUPPORTED_AUTH_MODE = 1251, "08004"
    OPTION_PREVENTS_STATEMENT = 1290
    UNSUPPORTED_PS = 1295
    UNKNOWN_TIME_ZONE = 1298
    UNKNOWN_TARGET_BINLOG = 1373
    SP_DOES_NOT_EXIST = 1305, "42000"
    WRONG_PARAMCOUNT = 1582, "42000"
    QUERY_INTERRUPTED = 1317, "70100"
    MALFORMED_PACKET = 1835
    WARN_PURGE_LOG_IN_USE = 1867
    MALFORMED_GTID_SET_SPECIFICATION = 1772
    MALFORMED_GTID_SET_ENCODING = 1773
    CONNECTION_KILLED = 1927, "70100"  # MariaDB's
    INCORRECT_GTID_STATE = 1941
    DUPLICATE_GTID_DOMAIN = 1943
    STATEMENT_TIMEOUT = 1969, "70100"  # MariaDB's
    QUERY_TIMEOUT = 3024
    ILLEGAL_USER_VAR = 3061, "42000"
    SECURE_TRANSPORT_REQUIRED = 3159
    WRONG_COMPRESSION_ALGORITHM_CLIENT = 3922
    WRONG_COMPRESSION_LEVEL_CLIENT = 3923
    CLIENT_INTERACTION_TIMEOUT = 4031
    SLAVE_SAME_ID = 4052  # MariaDB's


class MySQLError(Exception):
    """An error that is sent to the client as an ERR packet. The caller decides whether to close the connection.

    `code`: the server error number.
    `sqlstate`: five characters.
    `message`: without the "ERROR 1234 (xxxxx)" prefix. It is truncated, since it may quote client input and is logged.
    `encoded`: for another server's error, the message as that server sent it, in the session's character set.
    """

    def __init__(self, code: int, sqlstate: str, message: str, *, encoded: bytes | None = None) -> None:
        if len(sqlstate) != 5:
            raise ValueError(f"an SQLSTATE has five characters, not {sqlstate!r}")
        message = message[: limits.ERROR_TEXT]
        super().__init__(f"{int(code)} ({sqlstate}): {message}")
        self.code = int(code)
        self.sqlstate = sqlstate
        self.message = message
        self.encoded = encoded


class MalformedError(MySQLError):
    """A protocol violation. The error is sent if possible, and the connection is closed."""


class NotServingError(MySQLError):
    """ER_SERVER_SHUTDOWN for a cause that concerns the node as a whole, not the replica that gets the error."""

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.SERVER_SHUTDOWN, sqlstate_of(ErrorCode.SERVER_SHUTDOWN), message)


class BinlogsPurgedError(MySQLError):
    """Error 1236 for a replica that needs binlogs which have been purged."""

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.MASTER_FATAL_ERROR_READING_BINLOG, GENERAL_SQLSTATE, message)


def sqlstate_of(code: int) -> str:
    return next((known.sqlstate for known in ErrorCode if known == code), GENERAL_SQLSTATE)


def error(code: int, message: str) -> MySQLError:
    return MySQLError(code, sqlstate_of(code), message)


def fatal_error(code: int, message: str) -> MalformedError:
    """Like `error`, but the connection is closed afterwards."""
    return MalformedError(code, sqlstate_of(code), message)


def malformed(what: str) -> MalformedError:
    """Return ER_MALFORMED_PACKET, adding `what` (the packet and the field at fault) to the servers' message."""
    return fatal_error(ErrorCode.MALFORMED_PACKET, f"Malformed communication packet: {what}")


def out_of_order() -> MalformedError:
    return fatal_error(ErrorCode.NET_PACKETS_OUT_OF_ORDER, "Got packets out of order")


def too_large() -> MalformedError:
    """Return the error for a packet above the limit of the connection's current phase."""
    return fatal_error(ErrorCode.NET_PACKET_TOO_LARGE, "Got a packet bigger than 'max_allowed_packet' bytes")


def bad_handshake() -> MalformedError:
    return fatal_error(ErrorCode.HANDSHAKE, "Bad handshake")


def access_denied(user: str, host: str, *, using_password: bool) -> MySQLError:
    answer = "YES" if using_password else "NO"
    return error(ErrorCode.ACCESS_DENIED, f"Access denied for user '{user}'@'{host}' (using password: {answer})")


def shutting_down() -> MySQLError:
    """Return ER_SERVER_SHUTDOWN, which replicas treat as a lost connection: they reconnect."""
    return NotServingError("Server shutdown in progress")


def too_many_connections() -> MySQLError:
    """Return the error that a connection beyond the limit gets instead of a greeting."""
    return error(ErrorCode.CON_COUNT, "Too many connections")


def unknown_command() -> MySQLError:
    return error(ErrorCode.UNKNOWN_COM, "Unknown command")
