"""Runs a job for a command: builds its context from the options, and reports its errors."""

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import DEFAULT_URL, AdminError
from kingbus_node.cli.options import default_directory
from kingbus_node.cli.output import printable
from kingbus_node.util.problems import Message
from kingbus_node.util.server_text import is_known
from kingbus_node.util.signals import catch_shutdown_signals, interruptible
lazy from kingbus_node.archive.cold import ThawNeededError
lazy from kingbus_node.cli.progress import Progress
lazy from kingbus_node.config.loader import ConfigError
lazy from kingbus_node.dbserver.dba.errors import OperationError, Reason
lazy from kingbus_node.dbserver.errors import Disconnected, QueryError, ServerError
lazy from kingbus_node.jobs.cluster_files.host_copy import missing_edits
lazy from kingbus_node.jobs.cluster_files.location import ClusterDirectory
lazy from kingbus_node.jobs.context import JobContext
lazy from kingbus_node.store.errors import StoreError
lazy from kingbus_node.util import logging_setup

WORK_LEFT: Final = 3
"""The exit code if a server needs a restart, or another change that is left to the DBA."""
DRY_RUN_END: Final = "-- This was a dry run: nothing was changed."
LOCATION: Final[ContextVar[Callable[[Path, Path | None], ClusterDirectory]]] = ContextVar("location")
"""Returns the cluster that --to and --config name, if that is no directory. ``kubectl kingbus`` sets it."""
ADAPT: Final[ContextVar[Callable[[JobContext], JobContext]]] = ContextVar("adapt", default=lambda context: context)
"""Changes a job's context. ``kubectl kingbus`` sets it where a Kubernetes Job does the work, or a part of it."""


class WorkLeftError(click.ClickException):
    """An error that names the manual steps after which the command will succeed."""

    exit_code = WORK_LEFT


@dataclass(frozen=True)
class JobOptions:
    """The options from which a job's context is built. Those that a command lacks keep their defaults."""

    client: AdminClient = field(default_factory=lambda: AdminClient([DEFAULT_URL]))
    directory: Path = field(default_factory=default_directory)
    config: Path | None = None
    archive: str | None = None
    defaults_file: Path | None = None
    dry_run: bool = False
    yes: bool = False

    @contextlib.contextmanager
    def running(
        self, server: object = None, *, again: str = "Run the same command again to continue", script: bool = True
    ) -> Iterator[JobContext]:
        """Yield the job's context, and turn its failures into a ClickException whose cause is the original error.

        Errors of a server are about `server`. Without `script`, the command prints the result of a dry run itself.
        It needs the ``node`` extra.
        """
        logging_setup.configure("warning", "text")
        if self.config is not None and (warning := missing_edits(self.config)):
            click.echo(f"Warning: {printable(warning)}", err=True)
        try:
            with catch_shutdown_signals() as stop_signal:
                observer = Progress(stop_signal, dry_run=self.dry_run, again=again, script=script)
                try:
                    context = JobContext(
                        cluster=LOCATION.get(ClusterDirectory)(self.directory, self.config),
                        client=self.client,
                        observer=observer,
                        archive_name=self.archive,
                        defaults_file=self.defaults_file,
                        confirm=(lambda _: True) if self.yes or self.dry_run else ask,
                    )
                    yield ADAPT.get()(context)
                except OperationError as error:
                    if error.reason is not Reason.INTERRUPTED:
                        observer.check_interrupt()  # Ctrl-C also ends child processes, which then seem to have failed
                    raise
                finally:
                    observer.clear()
        except ServerError as error:
            where = "" if server is None else f"{server}: "
            advice = f". {again}" if isinstance(error, Disconnected) else ""
            raise click.ClickException(printable(Message(where, error, advice)) + _whole_message(error)) from error
        except (OperationError, AdminError, ConfigError, StoreError, OSError) as error:
            if isinstance(error, ThawNeededError):
                for location in error.locations:
                    print_cold(location)
            if isinstance(error, OperationError) and error.reason is Reason.PLUGIN:
                raise WorkLeftError(printable(error)) from error
            raise click.ClickException(printable(error, lines=True) + _whole_message(error)) from error
        if observer.prints_script:
            click.echo(DRY_RUN_END)


def _whole_message(error: BaseException | None) -> str:
    """Return a line with the server's message that `error` has left out, or ''. Only a terminal gets it, because any
    other output may be a log.
    """
    while error is not None and not isinstance(error, QueryError):
        error = error.__cause__
    if error is None or is_known(error.code, error.whole_text) or not sys.stderr.isatty():
        return ""
    return f"\nThe server's message: {printable(error.whole_text)}"


def with_job(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command those of its options that are fields of `JobOptions` as one ``job``. It is the last decorator."""

    @functools.wraps(command)
    def wrapped(**options: Any) -> None:  # noqa: ANN401
        given = {item.name: options.pop(item.name) for item in fields(JobOptions) if item.name in options}
        command(job=JobOptions(**given), **options)

    return wrapped


def print_cold(location: str) -> None:
    """Print the URL of an object to thaw. Scripts depend on this form. Standard output may be a backup or JSON."""
    click.echo(f"Cold: {printable(location)}", err=True)


def ask(question: str) -> bool:
    """Ask the user, and return whether the answer is yes."""
    try:
        with interruptible():
            return click.confirm(question, err=True)
    except click.Abort, KeyboardInterrupt:
        click.echo(err=True)  # no answer has ended the question's line
        return False
