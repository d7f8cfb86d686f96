"""Converts records to and from JSON by their type annotations. Unlike `util.adapters`, it does not import pydantic,
which serve processes do without.

A NamedTuple is an array, and a dataclass is an object. A missing field takes its default, and an unknown one is
ignored, so that releases can add fields. The ``metadata`` of a dataclass field may set:

- ``key``: its name in JSON.
- ``sparse``: leave it out while it has its default.
- ``rest``: it holds the object's unknown keys, which are written back unchanged.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, is_dataclass
from enum import StrEnum
from functools import cache, partial
from typing import Any, Literal, TypeAliasType, Union, get_args, get_origin, get_type_hints

_hints = cache(get_type_hints)
_Decoder = Callable[[Any, Any], Any]


def decode(kind: Any, value: Any, *, new_names: bool = False) -> Any:  # noqa: ANN401
    """Return a JSON value as an instance of `kind`. Sequences become tuples. Raises TypeError if it does not fit.

    With `new_names`, a Literal or an enum also takes a string that only a later release knows.
    """
    if type(value) is kind or (kind is float and type(value) is int) or (kind is str and isinstance(value, str)):
        return value
    if isinstance(kind, TypeAliasType):
        return decode(kind.__value__, value, new_names=new_names)
    origin = get_origin(kind)
    if origin is Union:
        for option in get_args(kind):
            try:
                return decode(option, value, new_names=new_names)
            except TypeError:
                continue
        raise _mismatch(kind, value)
    if isinstance(value, list):
        return _decode_array(kind, value, partial(decode, new_names=new_names))
    if isinstance(value, dict):
        return _decode_object(kind, value, partial(decode, new_names=new_names))
    is_new_name = new_names and isinstance(value, str)
    if isinstance(kind, type) and issubclass(kind, StrEnum) and (is_new_name or value in [*kind]):
        return _member(kind, value)
    if origin is Literal and (is_new_name or value in get_args(kind)):
        return value
    raise _mismatch(kind, value)


def _decode_array(kind: Any, value: list[Any], decode_item: _Decoder) -> object:  # noqa: ANN401
    """Return a JSON array as a list, a tuple or a NamedTuple."""
    origin = get_origin(kind)
    args = get_args(kind)
    if origin is list:
        return [decode_item(args[0], item) for item in value]
    if origin is Sequence or (origin is tuple and args[1:] == (...,)):
        return tuple(decode_item(args[0], item) for item in value)
    if hasattr(kind, "_fields"):
        return kind(*map(decode_item, _hints(kind).values(), value, strict=False))
    raise _mismatch(kind, value)


def _decode_object(kind: Any, value: dict[str, Any], decode_item: _Decoder) -> object:  # noqa: ANN401
    """Return a JSON object as a mapping or a dataclass."""
    if get_origin(kind) is Mapping:
        item_kind = get_args(kind)[1]
        return {key: decode_item(item_kind, item) for key, item in value.items()}
    if not (isinstance(kind, type) and is_dataclass(kind)):
        raise _mismatch(kind, value)
    rest = dict(value)
    found = dict[str, object]()
    for field in fields(kind):
        if field.metadata.get("rest"):
            found[field.name] = rest
        elif (key := field.metadata.get("key", field.name)) in rest:
            found[field.name] = decode_item(_hints(kind)[field.name], rest.pop(key))
    return kind(**found)


def _mismatch(kind: object, value: object) -> TypeError:
    return TypeError(f"expected {kind}, found {type(value).__name__}")


def _member(kind: type[StrEnum], value: str) -> StrEnum:
    """Return the member with that value, or else a new instance that equals no member."""
    if value in [*kind]:
        return kind(value)
    member = str.__new__(kind, value)
    member._name_ = value.upper()
    member._value_ = value
    return member


def encode(value: object) -> Any:  # noqa: ANN401
    """Return the JSON value from which `decode` restores `value`."""
    if is_dataclass(value):
        encoded: dict[str, object] = {}
        for field in fields(value):
            item = getattr(value, field.name)
            if field.metadata.get("rest"):
                encoded |= item
            elif not (field.metadata.get("sparse") and item == field.default):
                encoded[field.metadata.get("key", field.name)] = encode(item)
        return encoded
    if isinstance(value, StrEnum):
        return value.value
    if isinstance(value, Mapping):
        return {key: encode(item) for key, item in value.items()}
    return [encode(item) for item in value] if isinstance(value, tuple | list) else value
