"""The status flags that tell a client its session's modes. Drivers quote strings and set autocommit by them."""

from kingbus_node.wire.capabilities import ServerStatus


def sql_mode_flags(sql_mode: str, *, mariadb: bool) -> ServerStatus:
    """Return the flags that report a value of sql_mode."""
    modes = sql_mode.split(",")
    flags = ServerStatus.NO_BACKSLASH_ESCAPES if "NO_BACKSLASH_ESCAPES" in modes else ServerStatus(0)
    return flags | ServerStatus.ANSI_QUOTES if mariadb and "ANSI_QUOTES" in modes else flags


def greeting_flags(sql_mode: str, *, autocommit: bool, mariadb: bool) -> ServerStatus:
    """Return the flags of the greeting of a server with these global values. MySQL's always claims autocommit."""
    flags = sql_mode_flags(sql_mode, mariadb=mariadb)
    return flags | ServerStatus.AUTOCOMMIT if autocommit or not mariadb else flags
