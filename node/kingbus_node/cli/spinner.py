"""A spinner and a progress bar for commands that take a while."""

import contextlib
import sys
from collections.abc import Callable, Iterator

lazy from rich import progress
lazy from rich.console import Console
lazy from rich.progress import Progress
lazy from rich.text import Text


@contextlib.contextmanager
def waiting(what: str) -> Iterator[Callable[[str], None]]:
    """Show `what` with a spinner while the block runs, if standard error is a terminal. Yields a function that
    replaces the text.
    """
    if not sys.stderr.isatty():
        yield lambda _: None
        return
    with Console(stderr=True).status(Text(what)) as status:
        yield lambda text: status.update(Text(text))


def byte_progress() -> Progress:
    """Return a progress bar on standard error, which is shown only on a terminal."""
    console = Console(stderr=True)
    amounts = progress.DownloadColumn(binary_units=True), progress.TransferSpeedColumn(), progress.TimeRemainingColumn()
    columns = "{task.description}", progress.BarColumn(), *amounts
    return progress.Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
