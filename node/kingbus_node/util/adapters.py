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
