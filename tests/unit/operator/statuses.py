"""Shortcuts for computing and reading a BinlogCluster's status."""

from __future__ import annotations

from unit.operator.model import Model

from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import Observed
from kingbus_operator.planning.plan import plan
from kingbus_operator.planning.status import status

NOW, LATER = "2026-01-01T00:00:00Z", "2026-01-01T00:05:00Z"


def status_of(world: Model, observed: Observed | None = None, present: Json | None = None, now: str = NOW) -> Json:
    seen = observed or world.observed()
    return status(world.wanted, seen, plan(world.wanted, seen), present or {}, now)


def condition(body: Json, kind: str) -> Json:
    conditions = body["conditions"]
    assert isinstance(conditions, list)
    result: Json = next(item for item in conditions if item["type"] == kind)
    return result
