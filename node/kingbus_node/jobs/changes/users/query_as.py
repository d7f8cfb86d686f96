"""A user's `query_as`: whose account it is, where its password is kept, and what may therefore be done to it.

An account is changed or dropped only if ``users add`` has recorded a password for it, which it still accepts.
"""

from collections.abc import Sequence

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.jobs.changes.prepare.accounts import account_hosts, generate_password
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.users.entries import ClusterUsers, Entry, same_tables
from kingbus_node.jobs.changes.users.source_account import SourceAccount
from kingbus_node.jobs.cluster_files.files import NodeAccount
from kingbus_node.serve.users import User
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Problem
from kingbus_node.util.suggestions import mention


class QueryAs:
    """Plans, sets up or drops the `account` on the source under which the queries of the user `name` run.

    `candidates` are the other servers that failover may promote. Methods raise OperationError, ServerError and OSError.
    """

    def __init__(
        self, users: ClusterUsers, name: str, account: str, source: ServerPlan, candidates: Sequence[Address]
    ) -> None:
        self._users = users
        self._name = name
        self._account = account
        self._source = source
        self._session = source.session
        self._candidates = candidates
        self._file = users.made_file(account)
        self._recorded = users.made_password(account)  # None unless ``users add`` has made the account, or begun to
        self._exists = bool(account_hosts(self._session, account))
        self._planned: tuple[SourceAccount, bytes] | None = None
        self._gaps: Sequence[str] = ()

    def _at_source(self, password: bytes) -> SourceAccount:
        account = NodeAccount(self._account, password, self._users.files.shown(self._file), self._recorded is None)
        return SourceAccount(self._source, account, self._candidates)

    def plan(self, tables: TableFilter | None, given: bytes | None) -> Entry:
        """Check the account, plan its grants if it is Kingbus's, and return the value of `query_as` for the user.

        `tables` is the user's filter, or None if it has none. `given` is the password in ``--query-as-password-file``,
        or None without that option.
        """
        users = self._users
        account = self._account
        known = self._find_holder()
        if known is not None:
            assert known.query_as is not None
            password = known.query_as.password
            if given not in (None, password):
                raise self._refusal(f"has another password in {users.shown}", "Leave out --query-as-password-file")
            is_made = password == self._recorded
        elif self._exists:
            password = given or self._recorded or b""
            if not password:
                raise self._refusal(
                    f"already exists on {self._source.address}",
                    "Choose another name, or to use the account as it is, add --query-as-password-file",
                )
            is_made = password == self._recorded
        else:
            password = given or self._recorded or generate_password([self._source.variables])
            is_made = True

        if is_made:  # by ``users add``, now or earlier. Any other account is only checked
            self._plan_own(password, tables)
        else:
            self._check(self._at_source(password).find_leak(tables))
        if known:  # the users of one account share its password file
            return users.query_credentials(known.user)
        # An administrator's account gets another file than `_file`, whose existence would mark it as Kingbus's.
        if not is_made:
            return users.credentials(account, users.store_password(f"{account}.at-source", password))
        users.files.set(self._file, password)
        return users.credentials(account, self._file)

    def _find_holder(self) -> User | None:
        """Return a user that already has the account: this one if it does, or else the first other one."""
        holders = self._users.sharing(self._account)
        for user in holders:
            if user.user == self._name:
                return user
        return holders[0] if holders else None

    def _plan_own(self, password: bytes, tables: TableFilter | None) -> None:
        """Plan the grants of an account that is Kingbus's. Refuse one that serves another filter, or was replaced."""
        others = self._users.sharing(self._account, but=self._name)
        if other := next((one.user for one in others if not same_tables(one.tables, tables)), None):
            raise self._refusal(f"has the grants for {other}, whose filter differs", "Choose another name")
        at_source = self._at_source(password)
        if self._exists and not at_source.is_ours():
            raise self._refusal(
                f"on {self._source.address} does not accept the password in {self._users.files.describe(self._file)}",
                "Put its password there, or choose another name",
            )
        self._gaps = at_source.plan(tables)
        self._planned = at_source, password

    def _check(self, leak: Problem | None) -> None:
        """Refuse the account if there is a `leak`: a way in which it reads more than the user's filter allows."""
        if leak:
            raise OperationError(f"{self._name} must not query as {self._account}", Reason.ACCOUNT, cause=leak)

    def _refusal(self, problem: str, advice: str) -> OperationError:
        return OperationError(
            f"the account {self._account} {problem}. Nothing was changed", Reason.ACCOUNT, advice=advice
        )

    def set_up(self, tables: TableFilter | None) -> None:
        """Carry out the `plan`, and check the result. A new account that can read too much is dropped again."""
        # ``users add`` has not made this account, so `plan` has only checked it.
        if self._planned is None:
            return
        at_source, password = self._planned
        # Record a new password before the account has it. Otherwise a kill would leave an account that a later run
        # takes for somebody else's.
        if password != self._recorded:
            self._session.perform(lambda: self._users.files.write_now(self._file, password), preview=lambda: None)
        try:
            at_source.create()
        except QueryError, Refused:  # such as a password that the server's policy refuses
            self._take_back(at_source)
            raise
        if leak := self._session.after_changes(lambda: at_source.find_leak(tables)):
            self._take_back(at_source)
        self._check(leak)
        if self._gaps:
            gaps = ", and ".join(self._gaps)
            self._session.observer.note(f"The grants leave out {gaps}. For a new table, run this command again.")

    def _take_back(self, at_source: SourceAccount) -> None:
        """Drop the account and its record again, if this run has made them. An earlier run's account stays."""
        if self._recorded is None:
            if at_source.is_ours():  # false if the server has refused to create it
                at_source.drop()
            self._users.files.write_now(self._file, None)

    def drop(self) -> None:
        """Drop the account that ``users add`` has made, unless another one has taken its place."""
        assert self._recorded is not None
        at_source = self._at_source(self._recorded)
        if not self._exists:
            pass  # an interrupted run has dropped it
        elif at_source.is_ours():
            at_source.drop()
        else:
            self._session.observer.note(
                Message(
                    f"Warning: the account {self._account} stays on {self._source.address}, because it no longer has "
                    "the password that ",
                    mention("users add"),
                    " gave it. Drop it yourself if nothing needs it.",
                )
            )
        self._users.delete_if_unused(self._file)
