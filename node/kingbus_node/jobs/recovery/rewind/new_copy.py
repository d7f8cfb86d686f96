"""The data with which a rebuild replaces a server's."""

import contextlib
from collections.abc import Callable, Iterable

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.dba.credentials import allowing_hashes, copy_passwords
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.credentials import read_credentials
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.replica import NewReplica
from kingbus_node.jobs.copies.report import FillReport, Proof
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.rewind.discarding import DiscardedData
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message


class NewCopy:
    """The copy that the options choose. `report` is that of its comparison, once the server has caught up."""

    def __init__(self, context: JobContext, server: ReturningServer, options: FillOptions) -> None:
        self._context = context
        self._server = server
        self._options = options
        self._session = server.session
        self._cluster = server.cluster
        self.origin = str(options.backup or options.donor or "")  # the backup or server that the user has named, or ''
        self.report = FillReport()

    def confirm(self, saved: Iterable[Transaction] = (), *, has_own_data: bool) -> None:
        """Name the data that only the server has, and raise OperationError unless the user wants it deleted. `saved`
        are its errant transactions. Without `has_own_data`, an earlier run has already begun to replace its data.
        """
        address = self._server.address
        discarded = DiscardedData(self._context, self._session, self._cluster, self._options)
        discarded.announce()
        if has_own_data:
            discarded.refuse_if_unlogged(saved)
        if not self._context.confirm(f"Delete all databases and accounts on {address}?"):
            raise OperationError(
                f"{address} was not rebuilt", Reason.NOT_CONFIRMED, advice="To rebuild it without a question, add --yes"
            )
        self._session.tick()

    def fill(self, before_changes: Callable[[], None]) -> ExecutedSet | None:
        """Check that a copy can be loaded, call `before_changes`, and replace the server's data.

        Return the GTIDs of the copy; None in a dry run, which does not know them.
        """
        position = self._replica().rebuild(before_changes)
        if position is None:
            return None
        if not self._cluster.source_kind.shares_accounts:  # the server has kept the DBA's and the nodes' accounts
            return position
        file = self._options.source_defaults_file
        if file is not None:
            self._session.reconnect(Login.read(file))  # the copy has replaced the accounts
            self._session.lock()
        # A clone of a running server has the present passwords, and must stay unchanged until it has been compared with
        # its donor. Any other copy may be of an older backup.
        if FillReport.read(self._session).proof is not Proof.CLONED:
            adopt_source_passwords(
                self._session, self._session.login, self._cluster.source, self._server.check.accounts
            )
        return position

    def is_rejected(self) -> bool:
        """Return whether the copy of an earlier run differs from its original, and the user does not accept that."""
        return FillReport.read(self._session).proof is Proof.DIFFERS and not self._options.accept_differences

    def compare(self) -> None:
        """Finish the comparison of a copy that has caught up. Raises OperationError."""
        replica = self._replica()
        replica.compare_clone()
        self.report = FillReport.read(self._session)
        replica.record(self.report)

    def _replica(self) -> NewReplica:
        return NewReplica(self._context, self._session, self._cluster, self._options)


def adopt_source_passwords(session: DbaSession, login: Login, source: Address, users: Iterable[str]) -> None:
    """Copy the hashes of the users' accounts from the source, where they differ. The session must skip the binlog.

    The binlog has the changes since an older backup, but the leader must log in to make the server replicate.
    """
    try:
        with contextlib.closing(login.connect(source)) as connection:
            wanted = [account for user in users for account in read_credentials(connection, user)]
        # Only an account that exists on both servers with the same authentication plugins is changed. Its `methods`
        # have the hashes of its passwords.
        outdated = [
            account
            for account in wanted
            for own in read_credentials(session, account.user)
            if own.host == account.host and own.methods != account.methods and own.plugins == account.plugins
        ]
        if outdated:
            names = " and ".join(dict.fromkeys(account.user for account in outdated))
            session.observer.step(f"Copy the source's present password of {names} to {session.address}")
            statements = [statement for account in outdated for statement in copy_passwords(session, account)]
            run_while_read_only(session, *allowing_hashes(session.variables(), statements))
    except ServerError as error:  # only a warning, because most copies have the right passwords
        session.observer.note(
            Message(
                f"Warning: the nodes' passwords on {session.address} may be out of date (",
                error,
                "). If the leader cannot log in there, run this again with --user and --password-file.",
            )
        )
