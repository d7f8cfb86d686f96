"""A helper for tests with malformed input."""

from collections.abc import Callable

from kingbus_node.wire.errors import MySQLError


def error_code(call: Callable[[], object]) -> int | None:
    """Return the MySQL error code that `call` raises, or None. Any other exception fails the test."""
    try:
        call()
    except MySQLError as error:
        return error.code
    return None
