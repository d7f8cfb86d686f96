"""Whether an object is as the manifest wants it.

The API server fills in defaults and others own further fields, so the manifest must be found *in* the object, not equal
to it. Lists are compared item by item, and quantities as numbers, but only where quantities stand. A field that a
former manifest had and this one does not have is not seen this way; so every manifest carries a digest of itself as an
annotation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kingbus_operator.api.quantity import same_quantity
from kingbus_operator.api.types import Json
from kingbus_operator.build.common import digest

APPLIED_ANNOTATION = "kingbus.io/applied"

Differences = Mapping[str, object]
"""What was found instead of what the manifest wants, by path."""


def stamped(manifest: Json) -> Json:
    """Return a shallow copy of the manifest, annotated with its digest."""
    metadata = manifest["metadata"]
    assert isinstance(metadata, dict)
    annotations = {**metadata.get("annotations", {}), APPLIED_ANNOTATION: digest(manifest)}
    return {**manifest, "metadata": {**metadata, "annotations": annotations}}


def differences(manifest: Json, live: Json) -> Differences:
    """What applying a (stamped) manifest would change in the object."""
    return dict(_between(manifest, live, ""))


_QUANTITIES = ("limits", "requests", "sizeLimit")
"""Below these the server writes numbers in its own way. A digest may look like one, too: ``893e860894220588``."""


def _between(wanted: object, found: object, path: str, *, quantities: bool = False) -> Iterator[tuple[str, object]]:
    if wanted in (None, {}, [], ""):
        same = not found or found == wanted
    elif isinstance(wanted, Mapping) and isinstance(found, Mapping):
        for key, value in wanted.items():
            below = quantities or key in _QUANTITIES
            yield from _between(value, found.get(key), f"{path}.{key}" if path else str(key), quantities=below)
        return
    elif isinstance(wanted, list) and isinstance(found, list) and len(found) == len(wanted):
        for number, (one, other) in enumerate(zip(wanted, found, strict=True)):
            yield from _between(one, other, f"{path}[{number}]")
        return
    elif wanted is False or wanted == 0:
        same = not found  # left out by the server where it is the type's zero value
    else:
        same = wanted == found or (quantities and same_quantity(wanted, found))
    if not same:
        yield path, found
