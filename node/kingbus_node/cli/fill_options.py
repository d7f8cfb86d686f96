"""The options of the commands that fill a server and point it at the cluster."""

import functools
from collections.abc import Callable
from dataclasses import fields
from typing import Any, Final

import click

from kingbus_node.cli.options import FILE, Duration, ServerAddress, all_of, archive_option
from kingbus_node.jobs.copies.fill_options import MAX_BLOCKING_TIME, FillOptions
from kingbus_node.jobs.copies.loading import DEFAULT_CONNECTIONS, MAX_CONNECTIONS

accept_differences_option: Final = click.option(
    "--accept-differences",
    is_flag=True,
    help="Continue even if the comparison finds that the server's data differs from the source or backup. The server "
    "is then marked, so that Kingbus never promotes it, copies it or backs it up.",
)
accept_difference_option: Final = click.option(
    "--accept-difference",
    "accepted_differences",
    metavar="NAME",
    multiple=True,
    callback=lambda _context, _option, names: tuple(map(_difference_name, names)),
    help="Let the server differ from the source in this setting or object, such as time_zone. Repeatable.",
)
connections_option: Final = click.option(
    "--connections",
    metavar="N",
    type=click.IntRange(1, MAX_CONNECTIONS),
    callback=lambda _context, _option, value: value or 0,
    help=f"How many connections read or insert a dump's rows at once. By default, {DEFAULT_CONNECTIONS}.",
)
max_blocking_time_option: Final = click.option(
    "--max-blocking-time",
    type=Duration(minimum=1),
    default=f"{MAX_BLOCKING_TIME:g}s",
    show_default=True,
    help="Stop the dump or clone if it blocks another session on the copied server, such as an ALTER TABLE, for "
    "longer than this.",
)
gtid_position_option: Final = click.option(
    "--gtid-position",
    metavar="GTIDS",
    help="Needed only if you restored the server yourself with mariadb-backup: the GTID position to replicate from, as "
    "recorded in the backup's *_binlog_info file.",
)
discard_unlogged_option: Final = click.option(
    "--discard-unlogged",
    is_flag=True,
    help="Allow deleting the server's data even if some of it was never written to a binlog, such as an imported dump, "
    "and so may exist on no other server. Save that data first.",
)
_OPTIONS: Final = (
    click.option("--from", "donor", type=ServerAddress(),
                 help="Copy the data from this running server (the source or a replica) instead of loading a backup."),
    click.option("--method", type=click.Choice(["auto", "clone", "dump"]), default="auto", show_default=True,
                 help="Whether to copy the data as an SQL dump or with MySQL's clone plugin, which restarts the new "
                 "server. `auto` loads the newest backup of either kind. With --from, `auto` clones if both servers "
                 "allow it."),
    click.option("--backup", metavar="ID",
                 help="The ID of the backup to load, from `kingbus backup list`. By default, the newest one that is "
                 "usable for this server."),
    click.option("--listen", type=ServerAddress(),
                 help="To load a clone backup, the server connects to this command. This is the address on which the "
                 "command listens for it. By default, a free port of this machine."),
    click.option("--config", metavar="FILE", type=FILE,
                 help="A node's configuration file, or only its `archive` section, which says where the backups are "
                 "stored. By default, the settings in the cluster's directory."),
    archive_option,
    click.option("--source-defaults-file", metavar="FILE", type=FILE,
                 help="A MySQL option file with the user and password for the source, if they differ from those in "
                 "--defaults-file."),
    click.option("--node", "nodes", type=ServerAddress(), multiple=True,
                 help="The Kingbus address that the server will replicate from, such as a load balancer in front of "
                 "the nodes. Repeatable. By default, the nodes' own addresses."),
    accept_differences_option,
    accept_difference_option,
    connections_option,
    max_blocking_time_option,
)  # fmt: skip


def _difference_name(text: str) -> str:
    if not text.strip() or "," in text or "=" in text:
        raise click.BadParameter("expected one name without a value, such as time_zone")
    return text.strip()


def fill_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options, which the command gets as one `FillOptions` named ``fill``."""

    @functools.wraps(command)
    def wrapped(*arguments: object, **options: Any) -> None:  # noqa: ANN401
        fill = FillOptions(
            **{item.name: options.pop(item.name) for item in fields(FillOptions) if item.name in options}
        )
        if fill.donor is not None and fill.listen is not None:
            raise click.UsageError(
                "--listen is only used to load a backup, so it excludes --from. Leave out one of them"
            )
        if fill.donor is not None and (fill.backup or fill.archive):
            raise click.UsageError("--backup and --archive choose a backup, so they exclude --from")
        if fill.gtid_position is not None and fill.chooses_copy:
            raise click.UsageError(
                "--gtid-position keeps the server's data, so it excludes the options that choose data to load, such "
                "as --from and --backup"
            )
        command(*arguments, fill=fill, **options)

    return all_of(*_OPTIONS)(wrapped)
