"""Compares a live object with its manifest.

The API server adds defaults and other managers add fields, so the manifest must be *contained* in the object. Lists are
compared item by item, and quantity fields as numbers. This cannot detect a field that was removed from the manifest, so
every manifest is annotated with its own digest.
"""

from collections.abc import Iterator, Mapping

from kingbus_operator.api.quantity import same_quantity
from kingbus_operator.api.types import Json
from kingbus_operator.build.common import digest

APPLIED_ANNOTATION = "kingbus.io/applied"

Differences = Mapping[str, object]  # live values that differ from the manifest, by path


def with_digest(manifest: Json) -> Json:
    """Return a shallow copy of the manifest, annotated with its digest."""
    metadata = manifest["metadata"]
    assert isinstance(metadata, dict)
    annotations = {**metadata.get("annotations", {}), APPLIED_ANNOTATION: digest(manifest)}
    return {**manifest, "metadata": {**metadata, "annotations": annotations}}


def differences(manifest: Json, live: Json) -> Differences:
    """Return, by path, the fields of `live` that applying `manifest` (with its digest annotation) would change."""
    return dict(_compare(manifest, live, ""))


_QUANTITIES = ("limits", "requests", "sizeLimit")
"""Keys below which the API server normalizes quantities. Elsewhere a digest may look like one: ``893e860894220588``."""


def _compare(wanted: object, found: object, path: str, *, quantities: bool = False) -> Iterator[tuple[str, object]]:
    if wanted in (None, {}, [], ""):
        same = not found or found == wanted
    elif isinstance(wanted, Mapping) and isinstance(found, Mapping):
        for key, value in wanted.items():
            below = quantities or key in _QUANTITIES
            yield from _compare(value, found.get(key), f"{path}.{key}" if path else str(key), quantities=below)
        return
    elif isinstance(wanted, list) and isinstance(found, list) and len(found) == len(wanted):
        for number, (item, other) in enumerate(zip(wanted, found, strict=True)):
            yield from _compare(item, other, f"{path}[{number}]")
        return
    elif wanted is False or wanted == 0:
        same = not found  # the API server omits zero values
    else:
        same = wanted == found or (quantities and same_quantity(wanted, found))
    if not same:
        yield path, found
