"""Runs a job for a command: builds its context, prints its progress, and reports its errors. Needs ``node``."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import DEFAULT_URL, AdminError
from kingbus_node.cli import output
from kingbus_node.cli.options import default_directory
from kingbus_node.config.loader import ConfigError
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.errors import Disconnected, ServerError
from kingbus_node.jobs.cluster_files.location import ClusterDirectory, ClusterLocation
from kingbus_node.jobs.context import JobContext
from kingbus_node.store.errors import StoreError
from kingbus_node.util import logging_setup
from kingbus_node.util.addresses import Address
from kingbus_node.util.signals import ShutdownSignal, catch_shutdown_signals, interruptible

AGAIN: Final = "Run the same command again to continue"
LOCATION: Final[ContextVar[Callable[[Path, Path | None], ClusterLocation]]] = ContextVar(
    "location", default=ClusterDirectory
)
"""Returns the cluster that --to and --config name. ``kubectl kingbus`` sets it to return a BinlogCluster."""
_LOG_INTERVAL: Final = 10.0  # seconds between progress lines, if they do not go to a terminal


class Progress(Observer):
    """Prints steps and progress to standard error, and turns Ctrl-C into an error that ends with `again`. A dry run
    prints an SQL script to standard output instead, with the steps as comments, unless `script` is false.
    """

    def __init__(
        self, stop_signal: ShutdownSignal, *, dry_run: bool = False, again: str = AGAIN, script: bool = True
    ) -> None:
        super().__init__(dry_run=dry_run)
        self.prints_script = dry_run and script
        self._signal, self._again = stop_signal, again
        self._is_terminal = sys.stderr.isatty()
        self._what = ""
        self._first = (0.0, 0)  # when the step had first done something, and how much
        self._printed = 0.0
        self._server: Address | None = None  # the one whose statements were shown last

    def step(self, text: str) -> None:
        self.note(f"{text}.")

    def note(self, text: str) -> None:
        self.clear()
        if self.prints_script:
            click.echo(f"-- {output.printable(text)}")
        else:
            click.echo(output.printable(text), err=True)

    def show(self, server: Address, statements: Sequence[str]) -> None:
        if server != self._server:
            self._server = server
            click.echo(f"-- On {output.printable(str(server))}:")
        for statement in statements:
            click.echo(f"{output.printable(statement, lines=True)};")

    def check_interrupt(self, seconds: float = 0.0) -> None:
        if self._signal.wait(seconds):
            raise OperationError(f"interrupted. {self._again}", Reason.INTERRUPTED)

    def progress(self, what: str, done: int, total: int, unit: str = "") -> None:
        self.check_interrupt()
        now = time.monotonic()
        if what != self._what:
            self._what, self._first, self._printed = what, (now, 0), 0.0
        if not self._first[1]:
            self._first = (now, done)
        if now - self._printed < (0.5 if self._is_terminal else _LOG_INTERVAL):
            return
        self._printed, (began, base) = now, self._first
        amount = f"{total or done:,} {unit}" if unit else output.size(total or done)
        line = f"{what}: {100 * done // total} % of {amount}" if total else f"{what}: {amount}"
        if total > done > base:
            line += f", {output.seconds((now - began) * (total - done) / (done - base))} left"
        click.echo(f"\r{line}\x1b[K" if self._is_terminal else line, nl=not self._is_terminal, err=True)

    def clear(self) -> None:
        """Erase the progress line."""
        if self._is_terminal:
            click.echo("\r\x1b[K", nl=False, err=True)


@contextlib.contextmanager
def provisioning(server: object, *, dry_run: bool, again: str = AGAIN, script: bool = True) -> Iterator[Progress]:
    """Yield the observer of a command that works on `server`, and turn its failures into exit code 1. The cause of the
    ClickException is the original error.
    """
    logging_setup.configure("warning", "text")
    try:
        with catch_shutdown_signals() as stop_signal:
            observer = Progress(stop_signal, dry_run=dry_run, again=again, script=script)
            try:
                yield observer
            except OperationError as error:
                if error.reason is not Reason.INTERRUPTED:
                    observer.check_interrupt()  # Ctrl-C also ends child processes, which then seem to have failed
                raise
            finally:
                observer.clear()
    except ServerError as error:
        where = "" if server is None else f"{server}: "
        advice = f". {again}" if isinstance(error, Disconnected) else ""
        raise click.ClickException(output.printable(f"{where}{error}{advice}")) from error
    except (OperationError, AdminError, ConfigError, StoreError, OSError) as error:
        raise click.ClickException(output.printable(str(error), lines=True)) from error
    if observer.prints_script:
        click.echo("-- This was a dry run: nothing was changed.")


@contextlib.contextmanager
def running_job(
    server: object = None,
    *,
    client: AdminClient | None = None,
    directory: Path | None = None,
    config: Path | None = None,
    archive: str | None = None,
    defaults_file: Path | None = None,
    dry_run: bool = False,
    yes: bool = False,
    again: str = AGAIN,
    script: bool = True,
) -> Iterator[JobContext]:
    """Yield the context of a job, from the options of the same names. Errors of a server are about `server`. Without
    `script`, the command prints the result of a dry run itself.
    """
    with provisioning(server, dry_run=dry_run, again=again, script=script) as observer:
        yield JobContext(
            cluster=LOCATION.get()(directory or default_directory(), config),
            client=client or AdminClient([DEFAULT_URL]),
            observer=observer,
            archive_name=archive,
            defaults_file=defaults_file,
            confirm=(lambda _: True) if yes or dry_run else _ask,
        )


def _ask(question: str) -> bool:
    try:
        with interruptible():
            return click.confirm(question, err=True)
    except (click.Abort, KeyboardInterrupt):
        click.echo(err=True)  # no answer has ended the question's line
        return False
