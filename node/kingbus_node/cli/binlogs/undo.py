"""``kingbus binlogs undo``: its options. `undo_run` does the work."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.binlog.table_names import TablePattern
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import ServerAddress, defaults_file_option
from kingbus_node.cli.output import Format, output_option
from kingbus_node.cli.table_option import table_option
from kingbus_node.util.addresses import Address


@click.command()
@click.argument("transactions", metavar="GTID...", nargs=-1, required=True)
@table_option("Undo only the changes to this table")
@defaults_file_option
@click.option(
    "--source", type=ServerAddress(), help="Where this machine reaches the source, if not at the nodes' address for it."
)
@click.option(
    "--skip-conflicts", is_flag=True, help="Leave the rows that later work is in the way of, and save a list of them."
)
@click.option(
    "--save-dir", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path), default=".",
    show_default=True, help="The directory for that list.",
)  # fmt: skip
@click.option(
    "--accept-cascades", is_flag=True,
    help="Undo what was logged, although a foreign key may have changed further rows, which stay as they are.",
)  # fmt: skip
@click.option(
    "--batch-rows", metavar="N", type=click.IntRange(1, 50_000), default=10_000, show_default=True,
    help="Undo at most N changed rows in one transaction.",
)  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Check everything, and print the SQL instead of changing rows.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@output_option
@with_client
def undo(
    client: AdminClient,
    form: Format,
    transactions: Sequence[str],
    tables: Sequence[str],
    defaults_file: Path | None,
    source: Address | None,
    skip_conflicts: bool,
    save_dir: Path,
    accept_cascades: bool,
    batch_rows: int,
    dry_run: bool,
    yes: bool,
) -> None:
    """Take transactions back on the source, from the binlog alone. Later work survives.

    Name them as kingbus binlogs search does: by GTID, or by FILE:POSITION. A GTID set, or for MariaDB a range like
    0-1-8..10, names several. The command can be interrupted, and continues when it is run again.

    It exits with 3 if the binlog cannot give the rows back, and with 4 if later work conflicts with the undo.
    """
    if dry_run and form != "table":
        raise click.UsageError("--dry-run prints SQL, so it takes no --output")
    patterns = [TablePattern.parse(table, ignore_case=True) for table in tables]
    with needs_node_extra():
        from kingbus_node.cli.binlogs import undo_run
        from kingbus_node.jobs.recovery.undo.run import UndoOptions
    options = UndoOptions(patterns, save_dir, batch_rows, skip_conflicts, accept_cascades)
    undo_run.run(client, transactions, options, source, defaults_file, form, dry_run=dry_run, yes=yes)
