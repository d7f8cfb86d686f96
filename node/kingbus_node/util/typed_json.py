"""Converts records to and from JSON by their type annotations. Unlike `util.adapters`, it does not import pydantic,
which serve processes do without.

A NamedTuple is an array, and a dataclass is an object. A missing field takes its default, and an unknown one is
ignored, so that releases can add fields. The ``metadata`` of a dataclass field may set:

- ``key``: its name in JSON.
- ``sparse``: leave it out while it has its default.
- ``rest``: it holds the object's unknown keys, which are written back unchanged.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import fields, is_dataclass
from enum import StrEnum
from functools import cache, partial
from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

_hints = cache(get_type_hints)


def decode(kind: Any, value: Any, *, new_names: bool = False) -> Any:  # noqa: ANN401
    """Return a JSON value as an instance of `kind`. Sequences become tuples. Raises TypeError if it does not fit.

    With `new_names`, a Literal or an enum also takes a string that only a later release knows.
    """
    if type(value) is kind or (kind is float and type(value) is int):
        return value
    origin = get_origin(kind)
    args = get_args(kind)
    inner = partial(decode, new_names=new_names)
    is_new_name = new_names and isinstance(value, str)
    if origin in (Union, UnionType):
        for option in args:
            try:
                return inner(option, value)
            except TypeError:
                continue
    elif (origin in (Sequence, list) or (origin is tuple and args[1:] == (...,))) and isinstance(value, list):
        return (list if origin is list else tuple)(inner(args[0], item) for item in value)
    elif origin is Mapping and isinstance(value, dict):
        return {key: inner(args[1], item) for key, item in value.items()}
    elif hasattr(kind, "_fields") and isinstance(value, list):
        return kind(*map(inner, _hints(kind).values(), value))
    elif isinstance(kind, type) and is_dataclass(kind) and isinstance(value, dict):
        rest = dict(value)
        found = dict[str, object]()
        for field in fields(kind):
            if field.metadata.get("rest"):
                found[field.name] = rest
            elif (key := field.metadata.get("key", field.name)) in rest:
                found[field.name] = inner(_hints(kind)[field.name], rest.pop(key))
        return kind(**found)
    elif isinstance(kind, type) and issubclass(kind, StrEnum) and (is_new_name or value in [*kind]):
        return _member(kind, value)
    elif origin is Literal and (is_new_name or value in args):
        return value
    raise TypeError(f"expected {kind}, found {type(value).__name__}")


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
