"""Changes an account through the source's binlog, so that every replica gets the change, also one that is away.

A replica may lack the account, or have it already, and no statement may stop it. So a batch begins with `creation`,
and uses only statements that then cannot fail: ALTER USER, GRANT, and a REVOKE that follows the same GRANT.
"""

from typing import Final

from kingbus_node.dbserver.dba.credentials import insists_on_text
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import Job, missing_privileges
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.facts.semi_sync import read_semi_sync
from kingbus_node.jobs.changes.prepare.accounts import create_user
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.cluster_files.files import NodeAccount

UNLOGGED: Final = "SET SESSION sql_log_bin = 0"
LOGGED: Final = "SET SESSION sql_log_bin = 1"


class AccountLog:
    """The source's binlog as a way to its replicas. The session has `Job.ATTACH`. Methods raise ServerError.

    `obstacle`: why a logged statement would do harm there or fail, to follow the server's name; '' if it would not.
    """

    def __init__(self, source: ServerPlan) -> None:
        self._source = source
        self.obstacle = _why_not_logged(source)

    @property
    def may_skip_binlog(self) -> bool:
        """Whether a change can stay on this server. Galera would replicate it, and the other members log it."""
        session = self._source.session
        return self._source.group is None and not missing_privileges(session.grants, session.dialect, Job.PREPARE)

    def creation(self, account: NodeAccount, name: str, *, exists: bool, requirement: str = "") -> list[str]:
        """Return the statements that create the account wherever it is missing. `exists`: the source has it. They put
        no password into a binlog, or else raise OperationError.
        """
        source = self._source
        if self.obstacle:  # the statements stay on this server, so only its own accounts matter
            return [] if exists else [create_user(source, account, name)]
        logged = create_user(source, account, name, is_logged=True, requirement=requirement)
        # MariaDB with strict_password_validation refuses a new account's hash, because it cannot validate that.
        if exists or not insists_on_text(source.variables):
            return [logged]
        self.check_may_take_text()
        # The server validates the password here. It skips the logged statement, but logs it, with the hash.
        return [UNLOGGED, create_user(source, account, name), LOGGED, logged]

    def check_may_take_text(self) -> None:
        """Raise OperationError unless a server that `insists_on_text` can get a password outside its binlog."""
        if not self.may_skip_binlog:
            raise OperationError(
                f"{self._source.address} takes a new password only as text, which it would write to its binlog. "
                "Nothing was changed",
                Reason.SETTINGS,
                advice="Turn strict_password_validation off while you run this",
            )

    def run(self, *statements: str) -> None:
        """Run the statements as one batch. With an `obstacle` they stay on this server, which `may_skip_binlog`."""
        if self.obstacle:
            assert self.may_skip_binlog
            run_while_read_only(self._source.session, UNLOGGED, *statements)
        else:
            self._source.session.run(*statements)  # a server that was demoted meanwhile must refuse this


def _why_not_logged(source: ServerPlan) -> str:
    """Return why a logged change of an account would do harm on the source or fail, to follow its name; or ''."""
    if source.channels:  # the statement would be an errant transaction
        return f"is a replica of {source.channels[0].address}"
    if source.access.is_read_only or source.variables.get("innodb_read_only") == "ON":
        return "is read-only"
    if source.group is not None and not source.group.is_online:
        return "is not online in its group"
    semi_sync = read_semi_sync(source.session)
    if semi_sync.is_active and semi_sync.clients < semi_sync.needed:  # it would hang, and block logins meanwhile
        return "has commits wait for semi-sync replicas that are not connected"
    return ""
