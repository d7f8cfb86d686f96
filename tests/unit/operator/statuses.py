"""Shortcuts for computing and reading a BinlogCluster's status."""

from dataclasses import replace

from unit.operator.model import Model

from kingbus_operator.api.types import Archive, Json
from kingbus_operator.planning.observed import ArchiveView, Observed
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


def with_archive(world: Model, archive: ArchiveView | None) -> Observed:
    """Return an observation in which the nodes report this archive state."""
    if world.wanted.cluster.spec.archive is None:
        world.change(archive=Archive(url="s3://binlogs/orders", interval="1h"))
    seen = world.observed()
    return replace(seen, pods=[replace(pod, node=pod.node and replace(pod.node, archive=archive)) for pod in seen.pods])
