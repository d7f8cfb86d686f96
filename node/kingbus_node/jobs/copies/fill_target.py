"""The server whose data a copy replaces, be that a dump or a clone, for a new replica, a rebuild or a restore."""

from collections.abc import Collection
from dataclasses import dataclass

from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.report import FillReport


@dataclass(frozen=True, slots=True)
class FillTarget:
    """A server, and which of its own accounts outlast the copy. Methods raise OperationError and ServerError.

    :ivar users: the users that the command may log in as, besides the session's
    :ivar is_spare: the session's account stays as it is, whatever the copy has
    :ivar shares_accounts: see `OwnSource.shares_accounts`
    """

    session: DbaSession
    command: Command
    users: Collection[str] = ()
    is_spare: bool = False
    shares_accounts: bool = True

    def remember_own_parts(self) -> OwnParts:
        """Save the server's own accounts and plugins in its journal, and return them."""
        return OwnParts.remember(
            self.session, self.command, self.users, keep_login=self.is_spare, shares_accounts=self.shares_accounts
        )

    def prepare_for_clone(self) -> OwnParts:
        """Forget any earlier copy, and return the server's own parts, which the clone deletes with the journal."""
        own = self.remember_own_parts()
        if own.accounts and not self.is_spare:
            self.session.observer.note(
                f"The clone deletes the server's own accounts {', '.join(map(str, own.accounts))}. Only this run can "
                "put them back, so if it ends before the server has restarted, create them again."
            )
        self.session.run(FillReport().statement())
        return own
