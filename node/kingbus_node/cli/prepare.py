"""``kingbus source prepare``: its options, and the work and the commands that it leaves to the user."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.fill_options import accept_difference_option
from kingbus_node.cli.job import WORK_LEFT, JobOptions, with_job
from kingbus_node.cli.options import DIRECTORY, ServerAddress, defaults_file_option, new_directory_option
from kingbus_node.cli.output import Format, output_option, print_outcome
from kingbus_node.cli.typed import spelling
from kingbus_node.util.addresses import Address
from kingbus_node.util.suggestions import FOR_PLUGIN, shell_words, suggest
lazy from kingbus_node.jobs.changes.prepare.job import prepare_source as run_job
lazy from kingbus_node.jobs.changes.prepare.preparation import PrepareResult
lazy from kingbus_node.jobs.changes.prepare.request import PrepareRequest
lazy from kingbus_node.jobs.cluster_files import kubernetes
lazy from kingbus_node.jobs.cluster_files.files import CONFIGURATION, MANIFESTS, REPLICAS_PASSWORD, REPLICAS_USER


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
    help="What happens when the source fails. `manual`: you run `kingbus source promote`. `automatic`: "
    "Kingbus promotes a candidate by itself. When failover is first turned on, the default is manual.",
)
rejoin_option: Final = click.option(
    "--rejoin",
    type=click.Choice(["manual", "clean", "rewind"]),
    help="Whether a former source becomes a replica automatically after a failover. `manual`: never. `clean`: only if "
    "it has no errant transactions. `rewind`: Kingbus also undoes errant transactions, for which its admin account is "
    "granted write access to all tables. The default is rewind for a new cluster with --failover automatic, and "
    "otherwise clean when failover is first turned on.",
)
replica_option: Final = click.option(
    "--replica",
    "replicas",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="When turning GTIDs on at the source, also turn them on at this replica, logging in with --defaults-file. "
    "Repeat it for each replica that is not a failover candidate.",
)
ignore_replica_option: Final = click.option(
    "--ignore-replica",
    "ignored_replicas",
    metavar="ID",
    multiple=True,
    help="Turn GTIDs on at the source without changing this replica or CDC tool (its ID is in `kingbus replicas "
    "list`). If it is a MySQL server with gtid_mode = OFF, its replication then stops. Repeatable.",
)


@click.command("prepare")
@click.argument("server", metavar="SOURCE", type=ServerAddress())
@click.option(
    "--candidate",
    "candidates",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="Turn failover on, with this server as a candidate to replace the source. It can be an empty server or a "
    "replica. Repeatable.",
)
@failover_option
@rejoin_option
@click.option(
    "--standby-of",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="Make the cluster a standby of this server, which it only reads. SOURCE and the candidates are then your new, "
    "empty servers. For another Kingbus cluster, repeat it for each node. For a running cluster that has its own "
    "source, it only prepares `kingbus source hand-over`.",
)
@click.option(
    "--standby-defaults-file",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="A MySQL option file with the account and the TLS options for --standby-of. The nodes get this login.",
)
@click.option(
    "--member",
    "members",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="A server that another failover system, such as Group Replication, may make the source. The command checks "
    "that Kingbus can log in there, and records the server's RSA public key. The source's connected replicas and group "
    "members are found automatically. Repeatable.",
)
@click.option(
    "--gtids",
    is_flag=True,
    help="Turn GTIDs on (gtid_mode = ON). Without this option, the command does so only if failover needs them.",
)
@click.option(
    "--encrypted-volumes",
    is_flag=True,
    help="State that the nodes' data directories are on encrypted volumes, as an encrypted binlog requires.",
)
@accept_difference_option
@replica_option
@ignore_replica_option
@click.option(
    "--user",
    metavar="NAME",
    type=_user,
    help="The name of the database account with which Kingbus reads the binlog. By default, kingbus.",
)
@click.option(
    "--admin-user",
    metavar="NAME",
    type=_user,
    help="The name of the database account with which Kingbus performs failovers. By default, kingbus_admin.",
)
@new_directory_option("The directory to write the cluster's configuration and passwords to. Existing files are reused.")
@click.option(
    "--kubernetes",
    metavar="NAME",
    type=_object_name,
    help="Also write Kubernetes manifests for a BinlogCluster of this name, and for its Secrets.",
)
@defaults_file_option
@click.option("--dry-run", is_flag=True, help="Print the SQL, and change no server and no file.")
@output_option
@with_client
@with_job
def prepare_source(job: JobOptions, form: Format, server: Address, **options: Any) -> None:  # noqa: ANN401
    """Set up the accounts and settings that Kingbus needs on the source and on failover candidates.

    SOURCE is the HOST:PORT at which the nodes reach the source. The command needs no running node, never restarts a
    server, and is safe to run again. If manual steps remain, such as editing my.cnf, it lists them and exits with 3.

    It writes the cluster's files to the --to directory. Next, run `kingbus setup` for a new cluster, or `kingbus config
    apply` for a running one.

    GTIDs must be turned on at the source and its replicas together, so name each replica with --candidate or --replica.
    If a cluster is running, the command asks it whether there are other replicas.

    Without failover, the command also works on a cloud service such as RDS, with that service's administrator account.
    Name the primary as SOURCE: the new account replicates from there to all replicas and group members.
    """
    if bool(options["standby_of"]) != bool(options["standby_defaults_file"]):
        raise click.UsageError("give --standby-of and --standby-defaults-file together")
    request = PrepareRequest(server, directory=job.directory, **options)
    with job.running(server) as context:
        result = run_job(context, request)
        names = [str(one.address) for one in result.servers]
        left = list(result.work_left())
        commands = [] if job.dry_run or result.awaits else list(_next_commands(result))
        heading = "The rest is prepared. After that:" if left else f"Prepared {', '.join(names)}. Next:"
        if result.hands_over_to:
            heading = (
                "The cluster has its own source, so only source.standby was written. To become a standby of "
                f"{', '.join(map(str, result.hands_over_to))}:"
            )
        lines = [*left, heading, *(f"    {command}" for command in commands)] if commands else left
        fields = {"servers": names, "work_left": [str(line) for line in left], "next": commands}
        print_outcome(fields, lines, form, dry_run=job.dry_run)
    if left:
        sys.exit(WORK_LEFT)


def _next_commands(result: PrepareResult) -> Iterator[str]:
    """Yield the command lines that start or update the nodes, and then those that make each candidate a replica."""
    files = result.files
    source = result.servers[0].address
    to = () if files.directory == Path(DIRECTORY) else ("--to", files.directory)
    is_kubernetes = kubernetes.has_manifests(files.directory)
    spell = spelling().command
    if is_kubernetes and not spelling().is_plugin:  # the user will reach this cluster through kubectl
        spell = FOR_PLUGIN.command
    if is_kubernetes:
        yield f"kubectl apply -f {shell_words(files.directory / MANIFESTS)}"
    elif result.is_running:
        yield f"{spell(suggest('config apply', *to))}    # if the nodes lack these files"
    elif files.hosts:
        yield spell(suggest("config apply --start", *to))
    else:
        yield f"{spell(suggest('node --config', files.home / CONFIGURATION))}    # one node here, or:"
        yield spell(suggest("setup HOST HOST HOST", *to))
    if result.hands_over_to:
        yield spell(suggest("source hand-over"))
        return
    if result.is_standby:
        for address in result.empty:
            # The other cluster's nodes have no tables, and do not tell their servers. Later fills copy the first.
            if result.follows_cluster and address == result.empty[0]:
                add = suggest("candidates add", address, "--from", "HOST:PORT", "--source-defaults-file", "FILE", *to)
                yield f"{spell(add)}    # a server of the other cluster, and its administrator"
            else:
                yield spell(suggest("candidates add", address, *to))
        yield spell(suggest("source take-over --dry-run"))
        return
    account = "--user", REPLICAS_USER, "--password-file", files.home / REPLICAS_PASSWORD
    for address in result.empty:
        yield spell(suggest("replicas add", address, "--from", source, *to))
    for address in result.direct:
        yield spell(suggest("source rejoin", address, "--rewind", *account))
