"""The parts of a server that belong to it and not to its data, and that it keeps when a copy replaces the data."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Self

from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.journal import Attachment
from kingbus_node.jobs.copies.own_accounts import OwnAccount, read_login_account, read_own_accounts
from kingbus_node.jobs.copies.own_extensions import Extensions, read_extensions
from kingbus_node.util.typed_json import decode


@dataclass(frozen=True, slots=True)
class OwnParts:
    """A server's own accounts, plugins and components. The field names are stored."""

    accounts: Sequence[OwnAccount]
    extensions: Extensions
    login: OwnAccount | None = None  # for a copy that may bring no administrator

    @classmethod
    def remember(
        cls,
        session: DbaSession,
        command: journal.Command,
        users: Collection[str],
        *,
        keep_login: bool = False,
        shares_accounts: bool = True,
    ) -> Self:
        """Return the parts as they were before the first run changed the server, and save them in its journal. `users`:
        those that the command logs in as, besides the session's. `keep_login`: the session's account is one of
        the parts too. So it is without `shares_accounts`, where no login is to become the source's. Raises
        ServerError and OperationError.
        """
        saved = journal.read_attachment(session, Attachment.OWN_PARTS, lambda values: decode(cls, values))
        # An earlier run has saved them, and its load may have replaced the accounts since.
        if isinstance(saved, cls):
            return saved
        has_copy = command is journal.Command.REBUILD
        replaced = {session.login.user, *users} if shares_accounts else ()
        accounts = read_own_accounts(session, replaced, has_copy=has_copy)
        login = read_login_account(session)
        # A restore into a scratch server sets this, so that the next run can log in with the same account.
        if (keep_login or not shares_accounts) and login not in accounts:
            accounts.append(login)
        parts = cls(accounts, read_extensions(session), login)
        # A dry run must not show the password hashes.
        session.after_changes(lambda: session.run(journal.attach(Attachment.OWN_PARTS, parts)))
        return parts
