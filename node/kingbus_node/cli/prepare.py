"""``kingbus source prepare``: its options, and the work and the commands that it leaves to the user."""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import DIRECTORY, ServerAddress, defaults_file_option, new_directory_option
from kingbus_node.cli.output import Format, output_option, print_outcome
from kingbus_node.cli.typed import spelling
from kingbus_node.util.addresses import Address
from kingbus_node.util.suggestions import FOR_PLUGIN, suggest

if TYPE_CHECKING:
    from kingbus_node.jobs.changes.prepare.preparation import PrepareResult

WORK_LEFT: Final = 3
"""The exit code if a server needs a restart, or another change that is left to the DBA."""


def _user(text: str) -> str:
    if not re.fullmatch(r"[\w.-]{1,32}", text, re.ASCII):
        raise ValueError("expected up to 32 letters, digits, dots, dashes or underscores")
    return text


def _object_name(text: str) -> str:
    if not re.fullmatch(r"[a-z]([-a-z0-9]{0,38}[a-z0-9])?", text):
        raise ValueError("expected up to 40 lower-case letters, digits or dashes, starting with a letter")
    return text


failover_option: Final = click.option(
    "--failover",
    "mode",
    type=click.Choice(["manual", "automatic"]),
    help="Who promotes a candidate: you, or on MySQL also the cluster. Failover starts with manual.",
)
rejoin_option: Final = click.option(
    "--rejoin",
    type=click.Choice(["manual", "clean", "rewind"]),
    help="When a former source rejoins by itself: never, if it has no errant transactions, or also by a rewind, for "
    "which the nodes' account may change all tables. Failover starts with clean.",
)
replica_option: Final = click.option(
    "--replica",
    "replicas",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="Also turn GTIDs on at this replica, with the DBA's account. Repeat for each that is no candidate.",
)
ignore_replica_option: Final = click.option(
    "--ignore-replica",
    "ignored_replicas",
    metavar="ID",
    multiple=True,
    help="Turn GTIDs on without this reader. A MySQL server with gtid_mode = OFF then stops. Repeat for several.",
)


@click.command("prepare")
@click.argument("server", metavar="SOURCE", type=ServerAddress())
@click.option(
    "--candidate",
    "candidates",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="Turn failover on, with this server as a candidate. It can be empty or a replica. Repeat for several.",
)
@failover_option
@rejoin_option
@click.option(
    "--member",
    "members",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="A server that another system may promote: check the account there, and record its public key. Repeat for "
    "several. Those that the source lists are found without it.",
)
@click.option("--gtids", is_flag=True, help="Turn GTIDs on, which otherwise happens only for failover.")
@replica_option
@ignore_replica_option
@click.option("--user", metavar="NAME", type=_user, help="The account that reads the binlog, instead of kingbus.")
@click.option(
    "--admin-user", metavar="NAME", type=_user, help="The account that promotes servers, instead of kingbus_admin."
)
@new_directory_option("The directory for the cluster's files. Those that exist are reused.")
@click.option(
    "--kubernetes", metavar="NAME", type=_object_name, help="Also write a BinlogCluster of this name, and its Secrets."
)
@defaults_file_option
@click.option("--dry-run", is_flag=True, help="Print the SQL, and change no server and no file.")
@output_option
@with_client
@with_job
def prepare_source(job: JobOptions, form: Format, server: Address, **options: Any) -> None:  # noqa: ANN401
    """Give the source and the candidates the accounts and settings that a cluster needs, and write its files.

    SOURCE is HOST:PORT, as the nodes reach it. The command needs no running node, and can be repeated. It never
    restarts a server. If it leaves work to you, such as lines for my.cnf, it lists that and exits with 3. `kingbus
    setup` takes the files from --to, and `kingbus config apply` brings them to a running cluster.

    To turn GTIDs on, it needs each replica as --candidate or --replica. It asks a running cluster for any others.

    Without failover, the administrator of a provider's server can run it. The account then goes through the binlog to
    all replicas and members of a group, so name the primary.
    """
    with needs_node_extra():
        from kingbus_node.jobs.changes.prepare import preparation
        from kingbus_node.jobs.changes.prepare.request import PrepareRequest
    request = PrepareRequest(server, directory=job.directory, **options)
    with job.running(server) as context:
        result = preparation.prepare_source(context, request)
        names, left = [str(one.address) for one in result.servers], list(result.work_left())
        commands = [] if job.dry_run or result.awaits_gtids else list(_next_commands(result))
        heading = "The rest is prepared. After that:" if left else f"Prepared {', '.join(names)}. Next:"
        lines = [*left, heading, *(f"    {command}" for command in commands)] if commands else left
        print_outcome({"servers": names, "work_left": left, "next": commands}, lines, form, dry_run=job.dry_run)
    if left:
        sys.exit(WORK_LEFT)


def _next_commands(result: PrepareResult) -> Iterator[str]:
    from kingbus_node.jobs.cluster_files import kubernetes
    from kingbus_node.jobs.cluster_files.files import CONFIGURATION, MANIFESTS, REPLICAS_PASSWORD, REPLICAS_USER

    files, source = result.files, result.servers[0].address
    to = () if files.directory == Path(DIRECTORY) else ("--to", files.directory)
    is_kubernetes = kubernetes.has_manifests(files.directory)
    spell = (FOR_PLUGIN if is_kubernetes and not spelling().is_plugin else spelling()).command
    if is_kubernetes:
        yield f"kubectl apply -f {shlex.quote(str(files.directory / MANIFESTS))}"
    elif result.is_running:
        yield f"{spell(suggest('config apply', *to))}    # if the nodes lack these files"
    elif files.hosts:
        yield spell(suggest("config apply --start", *to))
    else:
        yield f"{spell(suggest('node --config', files.home / CONFIGURATION))}    # one node here, or:"
        yield spell(suggest("setup HOST HOST HOST", *to))
    account = "--user", REPLICAS_USER, "--password-file", files.home / REPLICAS_PASSWORD
    for address in result.empty:
        yield spell(suggest("replicas add", address, "--from", source, *to))
    for address in result.direct:
        yield spell(suggest("source rejoin", address, "--rewind", *account))
