"""The program of the Job with which the chart kingbus-mysql prepares its objects for an upgrade.

It makes the changes that Helm cannot make, or that would make Helm fail with half of the objects upgraded.
"""

import asyncio
import json
from collections.abc import Iterator
from typing import Final

import click

from kingbus_operator.api import KIND
from kingbus_operator.api.types import Json
from kingbus_operator.build.common import MANAGER
from kingbus_operator.kube.client import Api, ApiError, LoginError, login
from kingbus_operator.planning.observed import dig, dig_list

_APPLIED_SPEC: Final = "kingbus.io/chart-spec"  # the annotation with the spec that the chart has last written
_PLUGIN_MANAGER: Final = "kubectl-patch"


@click.command()
@click.option("--namespace", required=True)
@click.option("--cluster", required=True, help="The name of the BinlogCluster.")
@click.option("--statefulset", required=True, help="The name of the servers' StatefulSet.")
@click.option("--allow-on-delete", is_flag=True, help="Remove the StatefulSet's options for rolling updates.")
@click.option("--drop-revision", is_flag=True, help="Remove source.failover.revision.")
@click.option("--spec", metavar="JSON", help="The spec that the upgrade is about to apply.")
def main(
    namespace: str, cluster: str, statefulset: str, spec: str | None, *, allow_on_delete: bool, drop_revision: bool
) -> None:
    """Prepare those of a database's objects that exist for an upgrade."""

    async def prepare() -> None:
        async with Api(await login()) as api:
            if allow_on_delete:
                await _remove_rolling_options(api, namespace, statefulset)
            if (live := await api.get(KIND, namespace, cluster)) is not None:
                for patch in _patches(live, spec, statefulset, drop_revision=drop_revision):
                    await _patch(api, namespace, cluster, patch)

    try:
        asyncio.run(prepare())
    except (ApiError, LoginError) as error:
        raise click.ClickException(f"could not prepare {cluster} for the upgrade: {error}") from error


async def _remove_rolling_options(api: Api, namespace: str, name: str) -> None:
    """Remove the defaults that OnDelete forbids. Server-side apply cannot, because no manager owns them."""
    options = dig(await api.get("StatefulSet", namespace, name), "spec", "updateStrategy", "rollingUpdate")
    if options is None:
        return
    if dig(options, "partition"):  # without it, Kubernetes would restart the pods that it holds back
        raise click.ClickException(f"StatefulSet {name} has a partition. Finish or undo its update first")
    await api.merge_patch("StatefulSet", namespace, name, {"spec": {"updateStrategy": {"rollingUpdate": None}}})
    click.echo(f"removed updateStrategy.rollingUpdate from StatefulSet {name}")


def _patches(live: Json, spec: str | None, statefulset: str, *, drop_revision: bool) -> Iterator[Json]:
    """Yield the merge patches for a BinlogCluster. They keep the fields that the chart has never written."""
    has_revision = dig(live, "spec", "source", "failover", "revision") is not None
    if drop_revision and has_revision:
        # This comes first and alone, because the CRD refuses other servers for as long as there is a revision.
        yield {"spec": {"source": {"failover": {"revision": None}}}}
    if spec is None:
        return
    wanted = json.loads(spec)
    applied = dig(live, "metadata", "annotations", _APPLIED_SPEC)
    if applied is not None:
        # Helm 3 sends only the difference to the last release that succeeded, so it never undoes a failed upgrade.
        changes = _merge_patch(json.loads(str(applied)), wanted)
        yield {"metadata": {"annotations": {_APPLIED_SPEC: spec}}, "spec": changes}
    if applied is None or (drop_revision and has_revision):  # an earlier chart and the plugin leave no record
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


async def _patch(api: Api, namespace: str, name: str, patch: Json) -> None:
    """Patch a BinlogCluster, and release its patched fields: server-side apply fails on those of another manager."""
    patched = await api.merge_patch(KIND, namespace, name, patch)
    click.echo(f"patched BinlogCluster {name}: {json.dumps(patch['spec'])}")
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
    if operations:
        await api.json_patch(KIND, namespace, name, operations)


if __name__ == "__main__":
    main()
