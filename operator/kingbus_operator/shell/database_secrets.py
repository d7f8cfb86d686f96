"""The program of the Job with which the chart kingbus-mysql generates its Secrets.

A template cannot do that. Argo CD renders a chart without access to the cluster, so a random value would change at
every sync. This program only creates Secrets: it neither reads nor changes one that exists.
"""

import asyncio
from collections.abc import Sequence

import click

from kingbus_operator.api.types import Json
from kingbus_operator.build.database_secrets import account_secret, certificate_secret, users_secret
from kingbus_operator.kube.client import Api, ApiError, LoginError, login
from kingbus_operator.planning.observed import dig


@click.command()
@click.option("--namespace", required=True)
@click.option("--account", "accounts", type=(str, str), multiple=True, metavar="SECRET USER")
@click.option("--users", type=(str, str), metavar="SECRET USER", help="The Secret with the nodes' users.")
@click.option("--certificate", metavar="SECRET", help="The Secret with the servers' certificate.")
@click.option("--dns-name", "hosts", multiple=True, help="A name in that certificate.")
def main(
    namespace: str,
    accounts: Sequence[tuple[str, str]],
    users: tuple[str, str] | None,
    certificate: str | None,
    hosts: Sequence[str],
) -> None:
    """Create those of a database's Secrets that do not exist."""
    wanted = [account_secret(namespace, name, user) for name, user in accounts]
    if users is not None:
        wanted.append(users_secret(namespace, *users))
    if certificate is not None:
        wanted.append(certificate_secret(namespace, certificate, hosts))
    try:
        asyncio.run(_create_missing(wanted))
    except (ApiError, LoginError) as error:
        raise click.ClickException(f"could not create the Secrets: {error}") from error


async def _create_missing(wanted: Sequence[Json]) -> None:
    async with Api(await login()) as api:
        for secret in wanted:
            name = dig(secret, "metadata", "name")
            try:
                await api.create(secret)
            except ApiError as error:
                if error.reason != "AlreadyExists":
                    raise
                click.echo(f"kept the Secret {name}")
            else:
                click.echo(f"created the Secret {name}")


if __name__ == "__main__":
    main()
