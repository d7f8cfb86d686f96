"""Converts typed values to and from JSON with pydantic, building each type's converter on first use."""

from __future__ import annotations

from typing import Any, TypeVar

from pydantic import TypeAdapter

_T = TypeVar("_T")
_built: dict[object, TypeAdapter[Any]] = {}


def adapter(kind: type[_T]) -> TypeAdapter[_T]:
    """Return the adapter of a type. Building one takes milliseconds, and a node never needs most of them."""
    if kind not in _built:
        _built[kind] = TypeAdapter(kind)
    return _built[kind]


def to_json_value(kind: type[_T], value: _T) -> Any:  # noqa: ANN401
    """Return a value as dictionaries and lists. Unlike pydantic's JSON mode, this keeps the commands of messages."""
    return _with_lists(adapter(kind).dump_python(value))


def _with_lists(value: object) -> object:
    if isinstance(value, dict):
        return {key: _with_lists(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_with_lists(item) for item in value]
    return value
