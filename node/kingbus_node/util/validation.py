"""Turns pydantic's validation errors into messages for users."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pydantic_core import ErrorDetails

_BY_ERROR: Final = {
    "missing": "missing; expected a value",
    "extra_forbidden": "unknown key",
    "invalid_key": "expected text as a key",
    "literal_error": "expected {expected}",
    "enum": "expected {expected}",
    "greater_than": "expected more than {gt}",
    "greater_than_equal": "expected at least {ge}",
    "less_than": "expected less than {lt}",
    "less_than_equal": "expected at most {le}",
    "finite_number": "expected a finite number",
    "string_too_short": "expected {min_length} or more characters",
    "string_too_long": "expected at most {max_length} characters",
    "string_pattern_mismatch": "expected text that matches {pattern}",
    "too_short": "expected {min_length} or more items",
    "too_long": "expected at most {max_length} items",
}
_BY_TYPE: Final = {
    "bool": "true or false",
    "int": "a whole number",
    "float": "a number",
    "string": "text",
    "list": "a list",
    "tuple": "a list",
    "dict": "an object with keys",
    "model": "an object with keys",
    "path": "the name of a file",
}
"""Keyed by the first word of the error's type, as in ``int_parsing`` and ``int_type``."""


def explain(details: ErrorDetails, pattern: str | None = None) -> str:
    """Return what was expected of a value, without quoting it. `pattern` is its regular expression in words."""
    kind = details["type"]
    if kind == "value_error" or kind.startswith("kingbus_"):  # raised by one of our validators
        return details["msg"].removeprefix("Value error, ")
    if kind == "string_pattern_mismatch" and pattern is not None:
        return f"expected {pattern}"
    if kind in _BY_ERROR:
        return _BY_ERROR[kind].format_map(details.get("ctx", {}))
    return f"expected {_BY_TYPE.get(kind.partition('_')[0], 'a different kind of value')}"
