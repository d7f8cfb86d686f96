"""Runs ``binlogs undo`` on this machine, or as a Job if it needs the archive, which only pods reach."""

from collections.abc import Callable, Sequence
from pathlib import Path

import click

from kingbus_node.cli.job import LOCATION
from kingbus_node.cli.kubectl.arguments import parse
from kingbus_node.cli.kubectl.cluster import print_error
from kingbus_node.cli.kubectl.commands import Needs
from kingbus_node.cli.kubectl.long_jobs import LongJobs
lazy from kingbus_node.config.schema import ArchiveReaderConfig
lazy from kingbus_node.jobs.cluster_files.location import ClusterDirectory


class _NoArchiveError(Exception):
    """The command has asked for archive settings, which this machine lacks. It has changed nothing yet."""


def run_undo(jobs: LongJobs, words: Sequence[str], run_here: Callable[[], int]) -> int:
    """Return the command's exit code. Raises click.ClickException."""
    typed = parse(words)
    command = typed.with_values(save_dir=None, source=None)
    has_spare = "spare" in typed.values

    def run_job() -> int | None:
        needs = Needs(archive=True, job=True, undoes=True, client=has_spare)
        return jobs.run(command, needs, save_dir=typed.values.get("save_dir", Path()))

    if has_spare or jobs.exists(command):  # that Job would hold the undo's lock
        return run_here() if (code := run_job()) is None else code
    _stop_at_archive()
    try:
        return run_here()
    except _NoArchiveError:
        print_error(
            "The undo needs backups, or binlogs that the nodes have purged, so a Job reads them from the archive."
        )
    if (code := run_job()) is None:
        raise click.ClickException(
            "found no archive settings on this machine, and the undo cannot run as a Job. Give --config with a "
            "node's configuration file, or fix the reason printed above"
        )
    return code


def _stop_at_archive() -> None:
    class ThisMachine(ClusterDirectory):
        def archive_config(self) -> ArchiveReaderConfig:
            config = super().archive_config()
            if config is None or config.archive.url is None:
                raise _NoArchiveError
            return config

    LOCATION.set(ThisMachine)
