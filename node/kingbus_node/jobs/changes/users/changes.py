"""The steps of ``kingbus users add`` and ``remove``.

An account on the source changes before the nodes' files do, so that no user gets an account that reads too much. Each
step compares what exists with what is wanted, so a command that was killed can be run again.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final
from urllib.parse import quote

from kingbus_node.api.connection import RefusedError
from kingbus_node.api.replicas import Replica
from kingbus_node.binlog.table_names import TablePattern
from kingbus_node.dbserver.dba.databases import list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.facts.table_lists import read_table_names
from kingbus_node.jobs.changes.given_password import read_given_password
from kingbus_node.jobs.changes.prepare.accounts import generate_password
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.sessions import naming, open_servers
from kingbus_node.jobs.changes.users.entries import ClusterUsers, NamedOptions, UserOptions
from kingbus_node.jobs.changes.users.logins import check_logins
from kingbus_node.jobs.changes.users.query_as import QueryAs
from kingbus_node.jobs.cluster_files.files import Place
from kingbus_node.jobs.cluster_files.location import Deployment
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.sources import source_in
from kingbus_node.serve.passthrough.route import reserved_user_message, reserved_users
from kingbus_node.serve.users import replication_user
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import mention, shell_words, suggest

_FILTER_STEPS: Final = (
    "If you add a table to its filter, its replicas and CDC tools get only the later changes to that table. "
    "Before you take one away, remove it from Debezium's or Flink CDC's own list, or they can skip rows: see "
    "docs/reference/filters.md#changing-a-filter"
)


@dataclass(frozen=True, slots=True)
class AddUserRequest:
    name: str
    options: NamedOptions
    password_file: Path | None = None
    account_password_file: Path | None = None
    replace: bool = False
    force: bool = False  # an excluded table need not exist


@dataclass(frozen=True, slots=True)
class RemoveUserRequest:
    name: str
    force: bool = False


def add_user(context: JobContext, request: AddUserRequest) -> Place:
    """Add or change a user on all nodes, and its account on the source. Return the place of its password, which may
    be the users file. Raises what `_UsersChange` does.
    """
    with context.cluster.change(context.client, context.observer) as deployment:
        return _UsersChange(context, deployment).add(request)


def remove_user(context: JobContext, request: RemoveUserRequest) -> str | None:
    """Remove a user from all nodes, and end its connections. Return the account that was dropped on the source, if
    any. Raises what `_UsersChange` does.
    """
    with context.cluster.change(context.client, context.observer) as deployment:
        return _UsersChange(context, deployment).remove(request.name, force=request.force)


def _read_optional_password(file: Path | None) -> bytes | None:
    return None if file is None else read_given_password(file)


def _record_name(action: str, name: str) -> str:
    """Return the name of the record that exists while a command changes the user's files."""
    return f".{action}-{quote(name, safe='')}"


class _AccountUse(Enum):
    """The state of a user's account on the source, which decides whether it is dropped with the user."""

    NONE = auto()  # the user has no such account
    SHARED = auto()  # another user has it too
    FOREIGN = auto()  # ``users add`` did not create it
    OWN = auto()


class _UsersChange:
    """Adds or removes a user of a running cluster. Methods raise OperationError, AdminError, ConfigError, OSError."""

    def __init__(self, context: JobContext, deployment: Deployment) -> None:
        self._context = context
        self._client = context.client
        self._observer = context.observer
        self._deployment = deployment
        self._files = deployment.files
        self._users = ClusterUsers(self._files)
        # On Kubernetes, the Secret with the users may be immutable, or belong to another controller.
        if obstacle := self._files.obstacle(self._users.list_file):
            raise OperationError("cannot change the users", Reason.CONFIGURATION, cause=obstacle)
        self._status = self._client.status(disconnected=True)

    def add(self, request: AddUserRequest) -> Place:
        """Add or change the user: its account on the source, then the nodes' files. Return its password's place."""
        name = request.name
        users = self._users
        if name in users.users:
            options = request.options.applied_to(UserOptions.of(users.users[name]))
        else:
            options = request.options.for_new_user(source_requires_tls=self._files.config.source.tls.is_required)
        given = _read_optional_password(request.password_file)
        for_account = _read_optional_password(request.account_password_file)
        if options.query_as in reserved_users(self._files.config.source):
            raise OperationError(reserved_user_message(str(options.query_as)), Reason.ACCOUNT)
        # A kill can leave a new user's password file without the user. This record then still has the password.
        record = _record_name("adding", name)
        begun = self._files.recall(record)
        if options.tables and (mistake := options.tables.find_mistake()):
            raise OperationError(mistake, Reason.REQUEST)
        if request.options.exclude and not request.force:
            self._check_exclusions(request.options.exclude)
        if name in users.users:
            self._check_change(request, options, given)
            file = users.password_file(name)
            password = users.password(name)
        else:
            password = given or begun or generate_password(())
            file = users.store_password(name, password)
        # An existing user has no `file` if the list of users itself has its password or a hash.
        credentials = users.credentials(name, file) if file else {"user": name}
        if options.query_as is None:
            users.put(credentials, options, None)
        else:
            with self._source() as (source, candidates):
                account = QueryAs(users, name, options.query_as, source, candidates)
                users.put(credentials, options, account.plan(options.tables, for_account))
                account.set_up(options.tables)
        # `users.users` is as it was on disk, so this is a new user. A run after a kill reuses the recorded password.
        if password is not None and name not in users.users and not self._observer.dry_run:
            self._files.remember(record, password)
        self._deployment.apply()
        if not self._observer.dry_run:
            self._files.remember(record, None)
            self._check_result(name, options, password)
        return self._files.place(file or users.list_file)

    def _check_exclusions(self, patterns: Sequence[str]) -> None:
        """Refuse a pattern that matches none of the source's tables, because a misspelt one would hide nothing."""
        try:
            with self._source() as (source, _):
                session = source.session
                names = [name for one in list_databases(session) for name in read_table_names(session, one)]
                ignore_case = source.variables["lower_case_table_names"] != "0"
        except OperationError as error:
            problem = "cannot check that the excluded tables exist"
            raise OperationError(problem, error.reason, cause=error, advice="To skip that, add --force") from error
        for pattern in patterns:
            if not any(map(TablePattern.parse(pattern, ignore_case=ignore_case).may_match, names)):
                raise OperationError(
                    f"{pattern!r} matches no table on {session.address}, so it would hide nothing. Nothing was changed",
                    Reason.REQUEST,
                    advice="Check its spelling and letter case, or for a table that is still to come, add --force",
                )

    def _check_change(self, request: AddUserRequest, wanted: UserOptions, password: bytes | None) -> None:
        """Refuse to give an existing user another `password` or account, or other options without ``--replace``.

        Even then, a user that candidates may replicate as must keep all data.
        """
        name = request.name
        users = self._users
        current = UserOptions.of(users.users[name])
        if password is not None and password != users.password(name):
            raise OperationError(
                f"{users.shown} has the user {name} with another password",
                Reason.REQUEST,
                advice=Message(
                    "Leave out --password-file, or change the password with ", suggest("passwords rotate", name)
                ),
            )
        if not (keys := wanted.differences(current)):
            return
        problem = f"{users.shown} has the user {name} with other values for {', '.join(keys)}. Nothing was changed"
        # Even with ``--replace``, a user can only gain an account, and not exchange the one that it has.
        if current.query_as not in (None, wanted.query_as):
            raise OperationError(
                problem,
                Reason.REQUEST,
                advice=f"Give --query-as {shell_words(current.query_as)}, or first remove the user",
            )
        if not request.replace:
            steps = f". {_FILTER_STEPS}" if "tables" in keys else ""
            raise OperationError(problem, Reason.REQUEST, advice=f"To change those, add --replace{steps}")
        if current.tables and wanted.tables and not (request.options.widens or wanted.tables.is_within(current.tables)):
            raise OperationError(
                f"{name} has the filter {current.tables}, and {wanted.tables} may allow more. Nothing was changed",
                Reason.REQUEST,
                advice="If that is meant, add --widen",
            )
        if not wanted.can_replicate_all and self._may_serve_candidates(name):
            raise OperationError(
                f"{problem}. Failover candidates may replicate as {name}, and need all data",
                Reason.IN_USE,
                advice="Add another user",
            )

    def _check_result(self, name: str, options: UserOptions, password: bytes | None) -> None:
        """Log in to each node as the user. `password` is None if the list of users has only its hash."""
        if password is None:
            self._observer.note(f"The users file has only a hash of the password, so no login as {name} was tried.")
            return
        check_logins(self._deployment.serve_addresses, name, password, options.query_as, self._observer)

    def remove(self, name: str, *, force: bool) -> str | None:
        """Drop the user's account if it is Kingbus's, and remove the user. Return the dropped account, if any."""
        users = self._users
        user = users.users.get(name)
        # An interrupted removal has left this record, which lists the user's password files. With it, a user that is
        # already gone is no mistyped name.
        begun = self._files.recall(_record_name("removing", name))
        # An interrupted `add` may have left an account, most likely under the user's name.
        account = name if user is None else UserOptions.of(user).query_as
        use = self._use_of(account, name)
        if user is None and use is not _AccountUse.OWN and begun is None:
            raise OperationError(
                f"{users.shown} has no user {name}. Its users are: {', '.join(users.users) or 'none'}", Reason.REQUEST
            )
        if not force:
            self._refuse_if_used(name)
        if use is _AccountUse.OWN:
            assert account is not None
            with self._source() as (source, candidates):
                QueryAs(users, name, account, source, candidates).drop()
        elif use is not _AccountUse.NONE and user is not None:
            why: Text = "another user has it"
            if use is _AccountUse.FOREIGN:
                why = Message(mention("users add"), " did not create it")
            self._observer.note(Message(f"The account {account} stays on the source, because ", why, "."))
        self._remove_from_nodes(name, begun or b"")
        return account if use is _AccountUse.OWN else None

    def _use_of(self, account: str | None, name: str) -> _AccountUse:
        """Return the state of the `account` that the user `name` has on the source."""
        if not account:
            return _AccountUse.NONE
        if self._users.sharing(account, but=name):
            return _AccountUse.SHARED
        if self._users.made_password(account) is None:
            return _AccountUse.FOREIGN
        return _AccountUse.OWN

    def _remove_from_nodes(self, name: str, begun: bytes) -> None:
        """Delete the user's passwords and its item, and end its connections.

        `begun` is the record of an interrupted run, which has one of the user's password files on each line.
        """
        users = self._users
        record = _record_name("removing", name)
        deleted = users.delete_passwords(name, [Path(line) for line in begun.decode().splitlines()])
        if not self._observer.dry_run:
            self._files.remember(record, "".join(f"{file}\n" for file in deleted).encode())
            if users.is_directory:  # there, a password file that outlasts its item would be a user without a filter
                self._deployment.apply()
        users.unlist(name)
        self._deployment.apply()
        if not self._observer.dry_run:
            self._disconnect(name)
            self._files.remember(_record_name("adding", name), None)
            self._files.remember(record, None)

    def _readers(self, name: str, *, connected: bool) -> list[Replica]:
        """Return the user's replicas and CDC tools: the `connected` ones, or else those that the nodes remember."""
        return [one for one in self._status.replicas if one.user == name and one.connected is connected]

    def _may_serve_candidates(self, name: str) -> bool:
        """Return whether a candidate replicates as this user, or may do so when it returns."""
        user = self._users.users.get(name)
        # Both must say "off", because nodes of the first release report no mode, which then reads as "off".
        modes = {self._status.failover, self._files.config.source.failover.mode}
        if modes == {"off"} or user is None or not UserOptions.of(user).can_replicate_all:
            return False
        others = [one for one in self._status.servers if one.role != "source"]
        # If every candidate is up, the current connections show which users the candidates have.
        if others and all(one.state == "up" for one in others):
            return bool(self._readers(name, connected=True))
        # A candidate that is away may have any user that a reader has had. It may also have the first user that gets
        # the whole binlog, which is the one that Kingbus gives to the replicas that it sets up.
        is_first = name == replication_user(self._files.shown(self._files.config.serve.users_file))
        return is_first or any(self._readers(name, connected=state) for state in (True, False))

    def _refuse_if_used(self, name: str) -> None:
        """Refuse to remove a user that a reader is connected with, or may be, or that a candidate may need."""
        remedy: Text
        if readers := self._readers(name, connected=True):
            problem = f"{name} is in use by {', '.join(one.id for one in readers)}"
            remedy = Message("Stop them or give them another user (see ", suggest("replicas list"), ")")
        elif self._may_serve_candidates(name):
            problem = f"a failover candidate that is away may replicate as {name}"
            remedy = "Wait until it is back"
        elif silent := self._status.silent:
            problem = f"{', '.join(silent)} did not say whether {name} is in use"
            remedy = "Try again"
        else:
            return
        raise OperationError(
            f"{problem}. Nothing was changed", Reason.IN_USE, advice=Message(remedy, ", or add --force")
        )

    def _disconnect(self, name: str) -> None:
        """End the removed user's binlog connections at once. The nodes would take some seconds."""
        self._status = self._client.status()
        for reader in self._readers(name, connected=True):
            with contextlib.suppress(RefusedError):  # its node has ended it meanwhile
                self._client.disconnect_replica(reader.id)

    @contextlib.contextmanager
    def _source(self) -> Iterator[tuple[ServerPlan, Sequence[Address]]]:
        """Log in to the cluster's current source. Yield it, and the other servers that failover may promote."""
        if self._client.stale or not self._status.source.endpoint:
            raise OperationError(
                "the cluster cannot tell which server is its source",
                Reason.CLUSTER,
                advice=Message("See ", suggest("status")),
            )
        wait = Message("Leave the user's query_as account as it is until after ", mention("source take-over"))
        address = source_in(self._status).own_server(instead=wait)
        settings = self._files.config.source
        candidates = [one for one in settings.servers if one != address and settings.failover.mode != "off"]
        login = self._context.login
        with open_servers([address], login, self._observer, failover=False) as (source,), naming(address):
            yield source, candidates
