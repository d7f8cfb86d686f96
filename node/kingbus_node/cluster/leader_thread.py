"""Runs a task in the background while this node is the leader."""

from collections.abc import Callable

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.util import runtime


class LeaderThread:
    """A thread that calls `work` again and again while this node leads. `work` paces itself with `wait`.

    The owner may guard its own state with `changed`, and notify it to have `wait` test its condition again.
    """

    def __init__(self, name: str, work: Callable[[LeaderTerm], None]) -> None:
        self.changed = runtime.Condition()
        self.term: LeaderTerm | None = None
        self.is_stopping = False
        self._work = work
        self._is_finished: Callable[[], bool] = bool
        self._thread = runtime.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self, timeout: float = 10.0) -> None:
        """End every `wait`, and give `work` `timeout` seconds to return."""
        with self.changed:
            self.is_stopping = True
            self.changed.notify_all()
        if self._thread.is_alive():
            self._thread.join(timeout)

    def stop_when(self, condition: Callable[[], bool]) -> None:
        """End the thread instead of beginning the work of a new term, if `condition` holds at that time."""
        self._is_finished = condition

    def set_term(self, term: LeaderTerm | None) -> None:
        """Record a change of leadership without blocking. This is a `TermListener`."""
        with self.changed:
            self.term = term
            self.changed.notify_all()

    def is_over(self, term: LeaderTerm) -> bool:
        """Return whether the work of `term` must end. A term ends shortly before the listeners hear of it."""
        return self.is_stopping or term.ended or self.term is not term

    def wait(self, term: LeaderTerm, seconds: float | None = None, until: Callable[[], bool] = bool) -> None:
        """Wait until `term` is over, `seconds` have passed, or `until` returns True."""
        with self.changed:
            self.changed.wait_for(lambda: self.is_over(term) or until(), seconds)

    def _run(self) -> None:
        while True:
            with self.changed:
                self.changed.wait_for(lambda: self.is_stopping or not (self.term is None or self.term.ended))
                term = self.term
            if self.is_stopping or term is None or self._is_finished():
                return
            self._work(term)
