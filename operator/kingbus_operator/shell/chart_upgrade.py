"""The program of the Job with which the chart kingbus-mysql prepares its BinlogCluster for an upgrade.

It makes the changes that Helm cannot make, or that would make Helm fail with half of the objects upgraded. The Job
may run in the image of the previous release, so the chart can give it only options that that release knows.
"""

import asyncio
import json

import click

from kingbus_operator.api import KIND
from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api, ApiError, LoginError, login
from kingbus_operator.planning.chart_upgrade import release_fields, spec_patches


@click.command()
@click.option("--namespace", required=True)
@click.option("--cluster", required=True, help="The name of the BinlogCluster.")
@click.option("--statefulset", required=True, help="The name of the servers' StatefulSet.")
@click.option("--allow-on-delete", is_flag=True, hidden=True, expose_value=False)  # the chart of 0.6.0 gives it
@click.option("--drop-revision", is_flag=True, help="Remove source.failover.revision.")
@click.option("--spec", metavar="JSON", help="The spec that the upgrade is about to apply.")
def main(namespace: str, cluster: str, statefulset: str, spec: str | None, *, drop_revision: bool) -> None:
    """Prepare a database's BinlogCluster for an upgrade, if it exists."""

    async def prepare() -> None:
        async with Api(await login()) as api:
            if (live := await api.get(KIND, namespace, cluster)) is not None:
                for patch in spec_patches(live, spec, statefulset, drop_revision=drop_revision):
                    await _patch(api, namespace, cluster, patch)

    try:
        asyncio.run(prepare())
    except (ApiError, LoginError) as error:
        raise click.ClickException(f"could not prepare {cluster} for the upgrade: {error}") from error


async def _patch(api: Api, namespace: str, name: str, patch: Json) -> None:
    """Patch a BinlogCluster, and leave the patched fields to Helm."""
    patched = await api.merge_patch(KIND, namespace, name, patch)
    click.echo(f"patched BinlogCluster {name}: {json.dumps(patch['spec'])}")
    if operations := release_fields(patched):
        await api.json_patch(KIND, namespace, name, operations)


if __name__ == "__main__":
    main()
