"""The nodes' account where another system promotes servers. It is created through the binlog, so that every replica
and every member of a group gets it, also those that are out of reach or are added later.

Each GRANT follows a CREATE USER IF NOT EXISTS, so a replica applies it whether or not it has the account.
"""

from collections.abc import Sequence
from typing import Final

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.binlog_retention import RDS_CONFIGURATION
from kingbus_node.jobs.changes.prepare.account_log import UNLOGGED, AccountLog
from kingbus_node.jobs.changes.prepare.accounts import (
    check_may_grant,
    find_account,
    missing_to_grant,
    node_privileges,
    plan_accounts,
)
from kingbus_node.jobs.changes.prepare.members import Members
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.cluster_files.files import NodeAccount

_KEY_PLUGINS: Final = ("caching_sha2_password", "sha256_password")
_REQUIREMENTS: Final = {"ANY": "SSL", "X509": "X509"}


class SharedAccount:
    """The plan for the account. The constructor changes nothing. Raises OperationError and ServerError.

    `is_logged`: `create` sends the account to the members.
    """

    def __init__(self, source: ServerPlan, account: NodeAccount, members: Members) -> None:
        self._source = source
        self._session = source.session
        self._account = account
        self._statements: Sequence[str] = ()
        self._for_retention: Sequence[str] = ()
        self.is_logged = False
        self._log = AccountLog(source)
        if self._log.obstacle:
            self._plan_local(self._log.obstacle)
        else:
            self._plan_logged(members)

    def _plan_local(self, obstacle: str) -> None:
        """Plan the account outside the binlog, on a source that cannot log it because of `obstacle`."""
        source = self._source
        user = self._account.user
        if not (statements := plan_accounts(source, [self._account], failover=False).get(user)):
            return
        if not self._log.may_skip_binlog:
            raise OperationError(
                f"{source.address} {obstacle}, so the account {user} cannot be created there. Nothing was changed",
                Reason.IN_USE,
                advice="Run this on a primary that takes writes. To read from another member, then name that in "
                "source.endpoints",
            )
        self._statements = [UNLOGGED, *statements]
        self._session.observer.note(
            f"{source.address} {obstacle}, so the account {user} stays out of its binlog, and no other server gets it. "
            "If the cluster is to follow a promotion, run this again when the source is a primary that takes writes."
        )

    def _plan_logged(self, members: Members) -> None:
        """Plan the statements that create the account and grant its privileges through the binlog.

        A complete account is sent again if a member may lack it, or if it cannot read the binlog retention of RDS, but
        only if the DBA's account may grant its privileges.
        """
        source = self._source
        session = self._session
        account = self._account
        host, grants = find_account(session, account)
        name = f"{quote(account.user)}@{quote(host or '%')}"
        wanted = list(node_privileges(source.dialect, account, failover=False))
        missing = grants.missing(wanted)
        # A privilege that the account already has is granted again for the members, if the DBA's account can do so.
        privileges = [one for one in wanted if one in missing or session.grants.has(one)]
        reads_retention = any(grants.has("SELECT", scope) for scope in ("mysql.*", RDS_CONFIGURATION))
        lacks_retention = not reads_retention and has_table(session, RDS_CONFIGURATION)
        # The account exists, and MySQL before 8.0 does not log a CREATE USER IF NOT EXISTS that finds it.
        if host is not None and not source.dialect.logs_existing_accounts:
            self._plan_unshared(missing, members)
            return
        if missing:
            check_may_grant(session, privileges)
        elif missing_to_grant(session, wanted) or (not lacks_retention and members.all_have_account()):
            return  # the account is complete here, and sending it again is impossible or needless

        requirement = "" if host is None else self._tls_requirement(host)
        self._statements = [
            *self._log.creation(account, name, exists=host is not None, requirement=requirement),
            f"GRANT {', '.join(privileges)} ON *.* TO {name}",
        ]
        self.is_logged = True
        if lacks_retention:  # without CREATE, the GRANT would stop a replica that lacks the table
            self._for_retention = [
                f"GRANT SELECT, CREATE ON {RDS_CONFIGURATION} TO {name}",
                f"REVOKE CREATE ON {RDS_CONFIGURATION} FROM {name}",
            ]

    def _plan_unshared(self, missing: Sequence[str], members: Members) -> None:
        """Plan for an existing account on a server that is too old to log its creation. `missing` are its lacking
        privileges.

        Log nothing: a GRANT alone would create the account without a password on a replica that lacks it.
        """
        source = self._source
        user = self._account.user
        problem = f"{source.address} is too old to send the existing account {user} to its replicas"
        remedy = "run this again with a new name after --user"
        if missing and not self._log.may_skip_binlog:
            raise OperationError(
                f"{problem}",
                Reason.ACCOUNT,
                advice=f"Grant it {', '.join(missing)} yourself, or {remedy}. Before you grant, check that every "
                "replica has the account, because GRANT creates a missing one without a password",
            )
        if missing:
            self._statements = [UNLOGGED, *plan_accounts(source, [self._account], failover=False)[user]]
        if not members.all_have_account():
            self._session.observer.note(f"Warning: {problem}. If one of them lacks it, {remedy}.")

    def _tls_requirement(self, host: str) -> str:
        """Return an existing account's REQUIRE clause, so that it is no weaker on the members."""
        columns = ", ".join(f"CONVERT({one} USING utf8mb4)" for one in ("ssl_cipher", "x509_issuer", "x509_subject"))
        where = f"User = {quote(self._account.user)} AND Host = {quote(host)}"
        kind, *values = self._session.query(f"SELECT ssl_type, {columns} FROM mysql.user WHERE {where}")[0]
        named = zip(("CIPHER", "ISSUER", "SUBJECT"), values, strict=True)
        # Any other ssl_type is SPECIFIED, with a cipher, an issuer or a subject, or is empty, for no requirement.
        options = _REQUIREMENTS.get(str(kind)) or " AND ".join(f"{word} {quote(text)}" for word, text in named if text)
        return f" REQUIRE {options}" if options else ""

    def create(self) -> None:
        """Run the planned statements, if there are any. A refused grant for the binlog retention is only a warning."""
        if not self._statements:
            return
        session = self._session
        user = self._account.user
        session.observer.step(f"Set up the account {user} on {session.address}")
        if not self.is_logged:
            run_while_read_only(session, *self._statements)
            return
        session.run(*self._statements)  # a server that was demoted meanwhile must refuse this
        try:
            session.run(*self._for_retention)
        except (QueryError, Refused) as error:
            session.observer.note(
                f"Warning: {user} could not be allowed to read {RDS_CONFIGURATION} ({error}), so status will not know "
                "how long the source keeps its binlogs."
            )

    def is_sent_by_key(self) -> bool:
        """Return whether a login needs the server's public key. The account must exist."""
        plugins = self._session.query(f"SELECT plugin FROM mysql.user WHERE User = {quote(self._account.user)}")
        return any(plugin in _KEY_PLUGINS for (plugin,) in plugins)
