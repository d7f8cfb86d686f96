"""Shows the steps and the progress of a job. Needs the ``node`` extra."""

import sys
import time
from collections.abc import Sequence
from typing import Final

import click

from kingbus_node.cli import output
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import counted
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.signals import ShutdownSignal

_LOG_INTERVAL: Final = 10.0  # seconds between progress lines, if they do not go to a terminal


class Progress(Observer):
    """Prints steps and progress to standard error, and turns Ctrl-C into an error that ends with `again`. A dry run
    prints an SQL script to standard output instead, with the steps as comments, unless `script` is false.
    """

    def __init__(self, stop_signal: ShutdownSignal, *, dry_run: bool, again: str, script: bool) -> None:
        super().__init__(dry_run=dry_run)
        self.prints_script = dry_run and script
        self._signal = stop_signal
        self._again = again
        self._is_terminal = sys.stderr.isatty()
        self._what = ""
        self._done = 0
        self._first = (0.0, 0)  # when the step had first done something, and how much
        self._printed = 0.0
        self._server: Address | None = None  # the one whose statements were shown last

    def step(self, text: Text) -> None:
        self.note(Message(text, "."))

    def note(self, text: Text) -> None:
        self.clear()
        if self.prints_script:
            click.echo(f"-- {output.printable(text)}")
        else:
            click.echo(output.printable(text), err=True)

    def show(self, server: Address, statements: Sequence[str]) -> None:
        if server != self._server:
            self._server = server
            click.echo(f"-- On {output.printable(str(server))}:", err=not self.prints_script)
        if self.hides_statements:
            self.note(f"Not shown in a Job's log: {counted(len(statements), 'statement')}.")
            return
        for statement in statements:
            click.echo(f"{output.escaped(statement, lines=True)};", err=not self.prints_script)

    def check_interrupt(self, seconds: float = 0.0) -> None:
        if self._signal.wait(seconds):
            raise OperationError("interrupted", Reason.INTERRUPTED, advice=self._again)

    def progress(self, what: str, done: int, total: int, unit: str = "") -> None:
        self.check_interrupt()
        now = time.monotonic()
        if what != self._what:
            self._what, self._first, self._printed = what, (now, 0), 0.0
        if not self._first[1] or done < self._done:  # or it has begun another round
            self._first = (now, done)
        self._done = done
        if now - self._printed < (0.5 if self._is_terminal else _LOG_INTERVAL):
            return
        self._printed, (began, base) = now, self._first
        unit = unit.removesuffix("s") if (total or done) == 1 else unit
        amount = f"{total or done:,} {unit}" if unit else output.size(total or done)
        line = f"{what}: {100 * done // total} % of {amount}" if total else f"{what}: {amount}"
        if total > done > base:
            line += f", {output.seconds((now - began) * (total - done) / (done - base))} left"
        click.echo(f"\r{line}\x1b[K" if self._is_terminal else line, nl=not self._is_terminal, err=True)

    def clear(self) -> None:
        """Erase the progress line."""
        if self._is_terminal:
            click.echo("\r\x1b[K", nl=False, err=True)
