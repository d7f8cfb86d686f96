"""Decodes a node's response into a type of `kingbus_node.api`, whatever is wrong with its single fields.

``typed_json.decode`` refuses a whole response for one field. The operator would then take a running node for one that
does not respond, and stop managing its cluster, even if it never reads that field.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from functools import cache
from types import NoneType
from typing import Any, Union, get_args, get_origin, get_type_hints

from kingbus_node.util.typed_json import decode


def decode_leniently[Record](kind: type[Record], response: object) -> Record:
    """Return a JSON value as the dataclass `kind`.

    A field that is missing or has the wrong type takes its default, or else the empty value of its type. An item of
    the wrong type is left out of its list. Unknown fields are ignored, and unknown states and roles are kept.
    """
    record_type: type = kind  # mypy does not take a generic type for a key of the caches
    values = dict(_empty_required_fields(record_type))
    if isinstance(response, dict):
        for name, hint in _field_types(record_type).items():
            if name in response:
                with suppress(TypeError):
                    values[name] = _decode_value(hint, response[name])
    return kind(**values)


def _decode_value(hint: Any, value: object) -> object:  # noqa: ANN401
    """Return `value` as the type `hint`. Raises TypeError if it is of another type altogether."""
    options = _options(hint)
    if value is None and NoneType in options:
        return None
    for option in options:
        if isinstance(option, type) and is_dataclass(option) and isinstance(value, dict):
            return decode_leniently(option, value)
        if get_origin(option) is Sequence and isinstance(value, list):
            return _decode_items(get_args(option)[0], value)
    return decode(hint, value, new_names=True)


def _decode_items(hint: Any, items: list[object]) -> tuple[object, ...]:  # noqa: ANN401
    decoded = []
    for item in items:
        with suppress(TypeError):
            decoded.append(_decode_value(hint, item))
    return tuple(decoded)


def _options(hint: Any) -> tuple[Any, ...]:  # noqa: ANN401
    """Return the members of a union, or any other type alone."""
    return get_args(hint) if get_origin(hint) is Union else (hint,)


@cache
def _field_types(kind: Any) -> Mapping[str, Any]:  # noqa: ANN401
    hints = get_type_hints(kind)
    return {field.name: hints[field.name] for field in fields(kind)}


@cache
def _empty_required_fields(kind: Any) -> Mapping[str, object]:  # noqa: ANN401
    """Return an empty value for each field of a dataclass that has no default."""
    required = [field.name for field in fields(kind) if field.default is MISSING and field.default_factory is MISSING]
    return {name: _empty_value(_field_types(kind)[name]) for name in required}


def _empty_value(hint: Any) -> object:  # noqa: ANN401
    empty_values: tuple[object, ...] = (None, "", 0, False, [], {})
    for value in empty_values:
        with suppress(TypeError):
            return _decode_value(hint, value)
    return None
