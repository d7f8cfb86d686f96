"""The options of the commands that fill a server and point it at the cluster."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import fields
from typing import Any, Final

import click

from kingbus_node.cli.options import FILE, ServerAddress, all_of, archive_option
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.loading import DEFAULT_CONNECTIONS, MAX_CONNECTIONS

accept_differences_option: Final = click.option(
    "--accept-differences",
    is_flag=True,
    help="Go on even if the server's data differs from what it should be. It is then no candidate and no donor.",
)
connections_option: Final = click.option(
    "--connections",
    metavar="N",
    type=click.IntRange(1, MAX_CONNECTIONS),
    callback=lambda _context, _option, value: value or 0,
    help=f"How many connections read or insert a dump's rows at once. By default, {DEFAULT_CONNECTIONS}.",
)
gtid_position_option: Final = click.option(
    "--gtid-position",
    metavar="GTIDS",
    help="For a server that was started on a copy from mariadb-backup: the GTID position that the backup recorded.",
)
discard_unlogged_option: Final = click.option(
    "--discard-unlogged",
    is_flag=True,
    help="Delete the server's data even if it may hold the last copy of data that is in no binlog, such as an imported "
    "dump.",
)
_OPTIONS: Final = (
    click.option("--from", "donor", type=ServerAddress(),
                 help="Copy this server, the source or a replica, instead of loading a backup."),
    click.option("--method", type=click.Choice(["auto", "clone", "dump"]), default="auto", show_default=True,
                 help="The kind of backup, or how to copy --from. `auto` takes the newest backup of either kind, and "
                      "clones --from where the servers allow it. A clone restarts the new server."),
    click.option("--backup", metavar="ID", help="The backup to load. By default, the newest that fits."),
    click.option("--listen", type=ServerAddress(),
                 help="The address from which the server fetches a clone backup. By default, a free port of this "
                      "machine."),
    click.option("--config", metavar="FILE", type=FILE,
                 help="A node's configuration file, or its `archive` section, for backups in an object store. "
                      "By default, the settings in the cluster's directory."),
    archive_option,
    click.option("--source-defaults-file", metavar="FILE", type=FILE,
                 help="An option file with a login on the source, if that differs from --defaults-file."),
    click.option("--node", "nodes", type=ServerAddress(), multiple=True,
                 help="Where the server reaches the cluster, such as a load balancer. Can be repeated. By default, "
                      "the nodes' own addresses."),
    accept_differences_option,
    connections_option,
)  # fmt: skip


def fill_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options, which the command gets as one `FillOptions` named ``fill``."""

    @functools.wraps(command)
    def wrapped(*arguments: object, **options: Any) -> None:  # noqa: ANN401
        fill = FillOptions(
            **{item.name: options.pop(item.name) for item in fields(FillOptions) if item.name in options}
        )
        if fill.donor is not None and fill.listen is not None:
            raise click.UsageError("--listen serves a backup, so it excludes --from")
        if fill.donor is not None and (fill.backup or fill.archive):
            raise click.UsageError("--backup and --archive choose a backup, so they exclude --from")
        if fill.gtid_position is not None and fill.chooses_copy:
            raise click.UsageError("--gtid-position keeps the server's data, so it excludes the choice of a copy")
        command(*arguments, fill=fill, **options)

    return all_of(*_OPTIONS)(wrapped)
