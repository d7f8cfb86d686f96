"""The user's view of a command that changes a server: its steps, its progress, and in a dry run its SQL."""

import time
from collections.abc import Sequence

from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text


class Observer:
    """An observer that shows nothing. Any method may raise OperationError to interrupt the command.

    With `dry_run`, a `DbaSession` passes its changes to `show` instead of making them. So a command has only one list
    of its steps, and a dry run merely leaves out the waits and the checks of the result.
    """

    def __init__(self, *, dry_run: bool = False) -> None:
        self.dry_run = dry_run
        self.hides_statements = False  # `show` only counts them
        self._noted: set[Text] = set()

    def step(self, text: Text) -> None:
        """Announce the next step, in the imperative: "Make db2:3306 read-only"."""

    def note(self, text: Text) -> None:
        """Tell the user something that is not a step, such as a warning, in whole sentences."""

    def note_once(self, text: Text) -> None:
        """Like `note`, unless the command has already said this."""
        if text not in self._noted:
            self._noted.add(text)
            self.note(text)

    def show(self, server: Address, statements: Sequence[str]) -> None:
        """Show the statements that a dry run has left out."""

    def progress(self, what: str, done: int, total: int, unit: str = "") -> None:
        """Report how much of a step is done, in bytes unless there is a `unit`. A `total` of 0 is unknown."""

    def check_interrupt(self, seconds: float = 0.0) -> None:
        """Wait for `seconds`, unless the user interrupts the command."""
        time.sleep(seconds)
