"""Converts typed values to and from JSON with pydantic, building each type's converter on first use."""

from typing import Any

from pydantic import TypeAdapter

_built: dict[object, TypeAdapter[Any]] = {}


def adapter[T](kind: type[T]) -> TypeAdapter[T]:
    """Return the adapter of a type. Building one takes milliseconds, and a node never needs most of them."""
    if kind not in _built:
        _built[kind] = TypeAdapter(kind)
    return _built[kind]


def to_json_value[T](kind: type[T], value: T) -> Any:  # noqa: ANN401
    """Return a value as dictionaries and lists. Unlike pydantic's JSON mode, this keeps the commands of messages."""
    return _with_lists(adapter(kind).dump_python(value))


def _with_lists(value: object) -> object:
    if isinstance(value, dict):
        return {key: _with_lists(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_with_lists(item) for item in value]
    return value
