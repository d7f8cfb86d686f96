"""Decides how to patch a BinlogCluster of the chart kingbus-mysql, so that the chart's upgrade can apply its spec.

The patches keep the fields that the chart has never written.
"""

import json
from collections.abc import Iterator
from typing import Final

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import MANAGER
from kingbus_operator.planning.observed import dig, dig_list

APPLIED_SPEC: Final = "kingbus.io/chart-spec"  # the annotation with the spec that the chart has last written
_PLUGIN_MANAGER: Final = "kubectl-patch"


def spec_patches(live: Json, spec: str | None, statefulset: str, *, drop_revision: bool) -> Iterator[Json]:
    """Yield the merge patches for `live`, in order. `spec` is the JSON that the upgrade is about to apply."""
    undoes_plugin = drop_revision and dig(live, "spec", "source", "failover", "revision") is not None
    if undoes_plugin:
        # This comes first and alone, because the CRD refuses other servers for as long as there is a revision.
        yield {"spec": {"source": {"failover": {"revision": None}}}}
    if spec is None:
        return
    wanted = json.loads(spec)
    applied = json.loads(str(dig(live, "metadata", "annotations", APPLIED_SPEC) or "{}"))
    # Helm 3 sends only the difference to the last release that succeeded, so it never undoes a failed upgrade.
    yield {"metadata": {"annotations": {APPLIED_SPEC: spec}}, "spec": _merge_patch(applied, wanted)}
    if undoes_plugin:  # the annotation does not show its changes
        yield {"spec": {"source": _corrected_servers(live, wanted, statefulset)}}


def _corrected_servers(live: Json, spec: Json, statefulset: str) -> Json:
    """Return the patch of ``spec.source`` that lists the servers of `spec`, and those outside the StatefulSet."""
    endpoints = dig_list(spec, "source", "endpoints")
    candidates = dig_list(spec, "source", "failover", "candidates")
    wanted = {server["host"] for server in (*endpoints, *candidates)}
    source = dig(live, "spec", "source")
    others = [
        server
        for server in (*dig_list(source, "endpoints"), *dig_list(source, "failover", "candidates"))
        if server["host"] not in wanted and not str(server["host"]).endswith(f".{statefulset}")
    ]
    return {"endpoints": endpoints, "failover": {"candidates": [*candidates, *others]}}


def _merge_patch(old: Json, new: Json) -> Json:
    patch: Json = dict.fromkeys(old.keys() - new.keys())
    for key, value in new.items():
        before = old.get(key)
        if value != before:
            patch[key] = _merge_patch(before, value) if isinstance(before, dict) and isinstance(value, dict) else value
    return patch


def release_fields(patched: Json) -> list[Json]:
    """Return the JSON patch that gives up the patched fields: server-side apply fails on those of another manager."""
    entries = dig_list(patched, "metadata", "managedFields")
    released = [
        index
        for index, entry in enumerate(entries)
        if entry["manager"] in (MANAGER, _PLUGIN_MANAGER)
        and entry["operation"] == "Update"
        and "subresource" not in entry
    ]
    operations: list[Json] = []
    for index in reversed(released):
        path = f"/metadata/managedFields/{index}"
        operations += [{"op": "test", "path": path, "value": entries[index]}, {"op": "remove", "path": path}]
    return operations
