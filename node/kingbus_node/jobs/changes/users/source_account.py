"""The account on the source under which a user's queries run.

It goes through the binlog. So every candidate has it, also one that is away or is copied later, and none gets an errant
transaction.
"""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from pymysql.constants import ER

from kingbus_node.binlog.filtering.tables import ALL_TABLES, AllowedTables, TableFilter
from kingbus_node.binlog.table_names import ANY_TABLE, TableName
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.databases import list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import privilege_refusal
from kingbus_node.dbserver.dialect import quote, quote_table
from kingbus_node.dbserver.errors import ER_VIEW_INVALID, UNKNOWN_LOGIN, Disconnected, QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.grants import ALL, read_grants
from kingbus_node.dbserver.facts.table_lists import (
    read_function_names,
    read_merge_tables,
    read_table_names,
    read_view_texts,
)
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.changes.prepare.account_log import AccountLog
from kingbus_node.jobs.changes.prepare.accounts import account_hosts, missing_to_grant, refuse_anonymous_account
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.users import grants
from kingbus_node.jobs.changes.users.indirect_reads import Definitions, find_indirect_readers
from kingbus_node.jobs.cluster_files.files import NodeAccount
from kingbus_node.serve.passthrough.binlog_access import ReadsBinlogError, check_account, grants_with_each_role
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Problem

_DENIED: Final = (ER.TABLEACCESS_DENIED_ERROR, ER.COLUMNACCESS_DENIED_ERROR, ER.DBACCESS_DENIED_ERROR, ER_VIEW_INVALID)
"""The errors for a table that an account may not read. The last is that of a view with SQL SECURITY INVOKER."""


class SourceAccount:
    """An account on the source. The constructor changes nothing. Methods raise OperationError and ServerError.

    `candidates`: the other servers that failover may promote.
    """

    def __init__(self, source: ServerPlan, account: NodeAccount, candidates: Sequence[Address]) -> None:
        self._source = source
        self._session = source.session
        self._account = account
        self._name = f"{quote(account.user)}@'%'"
        self._log = AccountLog(source)
        self._ignore_case = source.variables["lower_case_table_names"] != "0"
        self._statements: Sequence[str] = ()
        self._candidates = candidates

    def _hosts(self, server: Queries) -> list[str]:
        return account_hosts(server, self._account.user)

    @contextlib.contextmanager
    def _logged_in(self) -> Iterator[ServerConnection]:
        login = replace(self._session.login, user=self._account.user, password=self._account.password, origin="")
        with contextlib.closing(login.connect(self._source.address)) as connection:
            yield connection

    def is_ours(self) -> bool:
        """Return whether a login with the recorded password succeeds, and reaches the account with the host '%'."""
        try:
            with self._logged_in() as connection:
                return connection.value("SELECT CURRENT_USER()") == f"{self._account.user}@%"
        except (Refused, QueryError, Disconnected) as error:
            if error.code in UNKNOWN_LOGIN:
                return False
            if error.code != ER.NEW_ABORTING_CONNECTION:  # init_connect fails after the password was accepted
                raise
            # That error does not tell which account has matched, so this one must be the only one of its name.
            return self._hosts(self._session) == ["%"]

    def plan(self, tables: TableFilter | None) -> Sequence[str]:
        """Plan the account and its grants, and return the allowed tables that those leave out, as phrases.

        `tables` is the user's filter, or None if the user may read all tables.
        """
        session = self._session
        exists = bool(self._hosts(session))
        refuse_anonymous_account(session, self._account)
        with self._reachable() as others:
            self._refuse_namesakes(others)
            plan = self._plan_grants(tables, list(others.values()))
            current = self._held(session)
            wanted = self._without_unavailable_reload(plan.privileges, current)
            if exists and all(self._held(server) == wanted for server in (session, *others.values())):
                return plan.gaps  # every server already has the right grants
        self._check_may_change()
        self._check_may_grant(current, wanted)
        statements = []
        if exists and not self._source.dialect.logs_existing_accounts:
            # MySQL before 8.0 does not log a CREATE USER IF NOT EXISTS that finds the account. The GRANT would then
            # create it without a password on a replica that lacks it. So it is dropped and created again.
            statements.append(f"DROP USER IF EXISTS {self._name}")
            exists = False
            current = {}
        statements += self._log.creation(self._account, self._name, exists=exists)
        statements += grants.statements(self._name, current, wanted)
        self._statements = statements
        return plan.gaps

    def _without_unavailable_reload(self, planned: grants.Privileges, current: grants.Privileges) -> grants.Privileges:
        """Return the planned privileges, without RELOAD if the account lacks it and the DBA cannot grant it."""
        session = self._session
        wanted = dict(planned)
        if not self._may_grant(grants.RELOAD, ANY_TABLE) and grants.RELOAD not in current.get(ANY_TABLE, ()):
            session.observer.note(
                f"{session.login.user} cannot grant RELOAD, so a snapshot must lock its tables one by one."
            )
            wanted[ANY_TABLE] -= {grants.RELOAD}
        return {scope: names for scope, names in wanted.items() if names}

    @contextlib.contextmanager
    def _reachable(self) -> Iterator[dict[Address, Queries]]:
        """Yield a connection to each candidate whose accounts can be read. The others are only named in a note."""
        with contextlib.ExitStack() as stack:
            reached: dict[Address, Queries] = {}
            for address in self._candidates:
                try:
                    connection = stack.enter_context(contextlib.closing(self._session.login.connect(address)))
                    self._hosts(connection)  # this fails if the DBA may not read its accounts
                    reached[address] = connection
                except ServerError as error:
                    self._session.observer.note(
                        Message(
                            f"The accounts of {address} were not checked (",
                            error,
                            "). It gets this one when it catches up.",
                        )
                    )
            yield reached

    def _refuse_namesakes(self, candidates: dict[Address, Queries]) -> None:
        """Refuse to create the account if a candidate already has one of that name."""
        user = self._account.user
        for address, server in candidates.items():
            # `is_new` is false once ``users add`` has recorded a password, and a candidate may then have the account.
            if self._account.is_new and self._hosts(server):
                raise OperationError(
                    f"{address} already has an account {user}, which would conflict with the new account on the "
                    "source, and not work after a failover. Nothing was changed",
                    Reason.ACCOUNT,
                    advice="Choose another name with --query-as",
                )

    def _held(self, server: Queries) -> grants.Privileges:
        """Return the account's present privileges on a server, as far as a plan decides them."""
        return grants.held(read_grants(server, self._name), server.dialect) if "%" in self._hosts(server) else {}

    def _plan_grants(self, tables: TableFilter | None, candidates: Sequence[Queries]) -> grants.GrantPlan:
        session = self._session
        if tables is None:
            return grants.plan_unfiltered(self._read_catalog(ALL_TABLES, candidates), session.dialect)
        catalog = self._read_catalog(tables, candidates)
        allowed = AllowedTables(tables, ignore_case=self._ignore_case)
        if not any(map(allowed.allows, catalog.tables)):
            session.observer.note(f"Warning: {session.address} has no table yet that the filter ({tables}) allows.")
        return grants.plan_filtered(tables, catalog, session.dialect)

    def _read_catalog(self, tables: TableFilter, candidates: Sequence[Queries] = ()) -> grants.Catalog:
        """Read the source's tables and views in the databases that the filter touches."""
        session = self._session
        allowed = AllowedTables(tables, ignore_case=self._ignore_case)
        databases = list_databases(session)
        wanted = grants.databases_in(tables, databases, ignore_case=self._ignore_case)
        # The tables come first, so that none among them is a view or a MERGE table that the definitions lack.
        names = [name for one in wanted for name in read_table_names(session, one)]
        definitions = Definitions(
            views={name: text for one in wanted for name, text in read_view_texts(session, one).items()},
            merge_tables={name: text for one in wanted for name, text in read_merge_tables(session, one).items()},
            functions=[name for one in wanted for name in read_function_names(session, one)],
        )
        return grants.Catalog(
            databases,
            tables=names,
            views=definitions.views,
            indirect_readers=find_indirect_readers(definitions, wanted, allowed),
            ignore_case=self._ignore_case,
            partial_revokes={read_variable(server, "partial_revokes") == "1" for server in (session, *candidates)},
        )

    def _may_grant(self, privilege: str, scope: TableName) -> bool:
        """Return whether the DBA's account has a privilege for this scope, and so could pass it on."""
        own = self._session.grants
        # A global privilege will do even if a provider has revoked it for some databases, which `has` would refuse.
        # The new account inherits those partial revokes.
        if scope.database is None:
            return not own.global_privileges.isdisjoint((privilege, ALL))
        return own.has(privilege, f"{grants.unescaped(scope.database)}.*")

    def _check_may_grant(self, current: grants.Privileges, wanted: grants.Privileges) -> None:
        """Refuse unless the DBA's account may create accounts, and has every privilege that is granted or revoked."""
        session = self._session
        needed = ((name, scope) for scope, names, _ in grants.changes(current, wanted) for name in names)
        missing = sorted({name for name, scope in needed if not self._may_grant(name, scope)})
        if missing := [*missing, *missing_to_grant(session, ())]:
            raise privilege_refusal(session.grants, session.login.user, session.address, session.job, missing)

    def _check_may_change(self) -> None:
        """Refuse a change that cannot go through the binlog, unless it may stay on a source without candidates."""
        if not (obstacle := self._log.obstacle):
            return
        problem = f"{self._source.address} {obstacle}, so the account {self._account.user}"
        if self._candidates or not self._log.may_skip_binlog:
            raise OperationError(
                f"{problem} cannot be changed there. Nothing was changed",
                Reason.IN_USE,
                advice="Run this again when the cluster's source takes writes",
            )
        self._session.observer.note(f"{problem} is changed outside its binlog, and on no other server.")

    def create(self) -> None:
        """Run what `plan` has found necessary."""
        if self._statements:
            self._session.observer.step(f"Set up the account {self._account.user} on {self._source.address}")
            self._log.run(*self._statements)

    def drop(self) -> None:
        session = self._session
        self._check_may_change()
        if not self._may_grant("CREATE USER", ANY_TABLE):
            raise privilege_refusal(session.grants, session.login.user, session.address, session.job, ["CREATE USER"])
        session.observer.step(f"Drop the account {self._account.user} on {session.address}")
        self._log.run(f"DROP USER IF EXISTS {self._name}")

    def find_leak(self, tables: TableFilter | None) -> Problem | None:
        """Log in with the account, and return why a user with this filter must not have it."""
        indirect = () if tables is None else self._read_catalog(tables).indirect_readers
        try:
            with self._logged_in() as connection:
                # A user without a filter may read everything, so only its login is tried.
                return None if tables is None else self._read_leak(connection, tables, indirect)
        except ReadsBinlogError as error:
            # The binlog has the hidden tables too. The error's own advice is for a client, and tells it to reconnect.
            return replace(error.problem, advice=error.remedy)
        except (Refused, QueryError, Disconnected) as error:
            is_init_connect = error.code == ER.NEW_ABORTING_CONNECTION
            remedy = "Grant it what the server's init_connect needs" if is_init_connect else "Correct that"
            raise OperationError(
                Message(f"the account {self._account.user} cannot be used on {self._source.address} (", error, ")"),
                Reason.LOGIN,
                advice=f"{remedy}, and run the same command again",
            ) from error

    def _read_leak(
        self, connection: ServerConnection, tables: TableFilter, indirect: Sequence[TableName]
    ) -> Problem | None:
        """Return how the account of this connection can read a hidden table under any of its roles.

        `indirect` are the views and MERGE tables that may read hidden tables. Raises ReadsBinlogError.
        """
        check_account(connection)
        allowed = AllowedTables(tables, ignore_case=self._ignore_case)
        for reading in grants_with_each_role(connection):
            if scope := grants.beyond_filter(reading, allowed) or _readable_hidden_table(connection, allowed):
                return Problem(
                    Reason.ACCOUNT,
                    f"its account on the source can read {scope}, and the filter does not apply to queries",
                    advice="Revoke that SELECT, which a role or PUBLIC may have, or widen or remove the filter",
                )
            if name := _first_readable(connection, indirect):
                return Problem(
                    Reason.ACCOUNT,
                    f"its account on the source can read {name}, which may read hidden tables",
                    advice="Grant it single tables in place of that SELECT, which a role or PUBLIC may have, or widen "
                    "the filter",
                )
        return None


def _readable_hidden_table(server: Queries, allowed: AllowedTables) -> str:
    """Return a table that the filter hides but the account can read, or ''.

    Trying each table also finds grants on columns, with wildcards, or to PUBLIC or the anonymous user.
    """
    names = (name for database in list_databases(server) for name in read_table_names(server, database))
    return _first_readable(server, (name for name in names if not allowed.allows(name)))


def _first_readable(server: Queries, names: Iterable[TableName]) -> str:
    """Return the first table that the server does not deny, or ''. Any other error counts as readable."""
    for name in names:
        try:
            server.query(f"SELECT 1 FROM {quote_table(name)} LIMIT 0")
        except (QueryError, Refused) as error:
            if error.code in _DENIED:
                continue
        return str(name)
    return ""
