"""Shortcuts for calling the operator's manifest builders."""

from dataclasses import replace

from unit.operator.model import desired

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import Inputs
from kingbus_operator.build.objects import objects
from kingbus_operator.planning.observed import dig


def inputs(**changes: object) -> Inputs:
    wanted = desired(replicas=3)
    spec = wanted.cluster.spec
    body = spec.model_dump(by_alias=True, exclude_none=True, mode="json")
    for path, value in changes.items():
        *sections, last = path.split("__")
        section = body
        for name in sections:
            section = section.setdefault(name, {})
        section[last] = value
    cluster = replace(wanted.cluster, spec=type(spec).model_validate(body))
    return Inputs(cluster, "kingbus:1", cluster.spec.replicas, wanted.certificates, "token")


def built(inputs: Inputs, kind: str, name: str = "orders") -> Json:
    """Build the manifests and return the one of this kind and name."""
    return next(m for m in objects(inputs) if m["kind"] == kind and dig(m, "metadata", "name") == name)
