"""The steps that change a secret without a failed login.

1. Store the new secret in the cluster's directory.
2. Make the servers and the nodes accept both, and prove the new one.
3. Switch the clients: the nodes' files, and the replicas' channels.
4. Discard the old one, unless a client may still need it.

All secrets of a run take each step together, so the nodes get their files three times, however many there are.
"""

import contextlib
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path
from typing import Final

from kingbus_node.api.replicas import Replica
from kingbus_node.cluster.filtered_replicas import replica_id
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, Disconnected, Refused, ServerError
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.managed.lost_accounts import RESTORE_ACCOUNTS
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.changes.passwords.accounts import AccountChange, PasswordRejectedError
from kingbus_node.jobs.changes.passwords.channels import ClusterChannels
from kingbus_node.jobs.changes.passwords.inventory import OwnerKind, Secret
from kingbus_node.jobs.changes.passwords.nodes import KnownReaders, RunningNodes, describe_readers
from kingbus_node.jobs.changes.passwords.progress import ChangePhase, RotationProgress, SecretChange
from kingbus_node.jobs.changes.prepare.accounts import cluster_host, generate_password
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.context import JobContext
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.rotating import companions
from kingbus_node.util.suggestions import mention, suggest

_GRACE: Final = 2.0
"""Seconds for a client that has just read the old secret from a file to log in with it."""


class OldSecret(Enum):
    """The time at which the old secret is discarded."""

    WHEN_UNUSED = auto()  # the default: in this run, unless a reader may still need it
    NOW = auto()  # ``--discard-old``
    LATER = auto()  # ``--keep-old``: with ``passwords discard``


@dataclass(frozen=True, slots=True)
class PasswordsRequest:
    """The arguments of ``passwords rotate`` and ``discard``.

    No `names` mean all secrets. Only a rotation takes `old` and `password_file`.
    """

    names: Sequence[str] = ()
    replicas: Sequence[Address] = ()  # further servers whose channels are to be changed
    force: bool = False  # accept that logins may fail
    old: OldSecret = OldSecret.WHEN_UNUSED
    password_file: Path | None = None


@dataclass(slots=True)
class _Replicas:
    """The servers whose channels have the new passwords."""

    ids: set[str] = field(default_factory=set)
    users: set[str] = field(default_factory=set)  # of the channels
    are_all: bool = True  # every server could be asked


class Rotation:
    """Changes secrets, or discards their old values, in one run of a command.

    Methods raise OperationError, ConfigError, OSError, and what `nodes` raises.
    """

    def __init__(self, context: JobContext, request: PasswordsRequest, nodes: RunningNodes) -> None:
        self._context = context
        self._observer = context.observer
        self._request = request
        self._nodes = nodes
        self.progress = RotationProgress(nodes.files, dry_run=context.dry_run)

    def rotate(self, wanted: Sequence[Secret], given: bytes | None) -> dict[Secret, Sequence[Replica]]:
        """Change the secrets, or continue with that. `given` is the new one, which otherwise is generated. Return those
        whose old value stays valid, each with the readers that may still use it.
        """
        found = {secret: self.progress.find(secret) for secret in wanted}
        for secret, change in found.items():
            if change is not None:
                self._check_resumed(change, given)
                self._observer.note(f"An earlier run has begun to change {secret}. This one continues it.")
        with self._servers(wanted) as servers:
            changes = [change or self._new_change(secret, given, servers) for secret, change in found.items()]
            # A resumed change skips the phases that it has passed, so each step takes only those that are due.
            self._check(_in(changes, ChangePhase.ACCEPTING), servers)
            self._with_channels(changes, ClusterChannels.check)
            self.progress.begin(change for change in changes if found[change.secret] is None)
            self._servers_accept(_in(changes, ChangePhase.ACCEPTING), servers)
        self._nodes_accept(_in(changes, ChangePhase.ACCEPTING))
        replicas = self._switch(_in(changes, ChangePhase.SWITCHING))
        kept = self._secrets_to_keep(_in(changes, ChangePhase.SWITCHING), replicas)
        waiting = [change for change in changes if change.secret in kept]
        self._discard([change for change in changes if change not in waiting], replicas, waiting)
        return kept

    def discard(self, changes: Sequence[SecretChange]) -> None:
        """Discard the old secrets that `rotate` has left valid."""
        if early := _in(changes, ChangePhase.ACCEPTING, ChangePhase.SWITCHING):
            raise OperationError(
                f"the change of {early[0].secret} was interrupted",
                Reason.UNFINISHED,
                advice=Message("Run ", mention("passwords rotate"), " again to finish it"),
            )
        waiting = _in(changes, ChangePhase.WAITING)
        replicas = self._with_channels(waiting, ClusterChannels.check)
        for change in waiting:
            self._check_unused(self._other_readers(change, replicas))
        replicas = self._with_channels(waiting, ClusterChannels.change)
        self._discard(changes, replicas, waiting=())

    # Checks, which change nothing

    def _check_unused(self, readers: KnownReaders) -> None:
        """Refuse, unless forced, while one of these readers may be connected with the old password."""
        if readers.silent and not self._request.force:
            raise OperationError(
                f"{', '.join(readers.silent)} did not say whether the old password is still in use. Nothing was "
                "changed",
                Reason.IN_USE,
                advice="Try again, or add --force",
            )
        outdated = [reader for reader in readers.known if reader.connected and reader.old_password]
        if outdated and not self._request.force:
            raise OperationError(
                f"the old password of {outdated[0].user} is still in use by {describe_readers(outdated)}",
                Reason.IN_USE,
                advice="Give them the new one, or name a replica with --replica. To disconnect them instead, add "
                "--force",
            )
        if away := [reader for reader in readers.known if not reader.connected]:
            self._observer.note(f"Warning: {describe_readers(away)} will need the new password to return.")

    def _check_resumed(self, change: SecretChange, given: bytes | None) -> None:
        """Refuse to continue a change that only waits for its discard, or that has another password than the `given`
        one.
        """
        owner = change.secret.owners[0]
        if change.phase is ChangePhase.WAITING:
            raise OperationError(
                f"{change.secret} was changed before, and its previous value is still valid",
                Reason.UNFINISHED,
                advice=Message("First run ", suggest("passwords discard", owner)),
            )
        if given not in (None, change.new):
            raise OperationError(
                f"an interrupted run has given {owner.name} another password",
                Reason.UNFINISHED,
                advice="Finish that first, by running this without --password-file",
            )

    def _new_change(self, secret: Secret, given: bytes | None, servers: Sequence[ServerPlan]) -> SecretChange:
        """Return a secret's change to the `given` value, or else to a random one that the `servers` accept."""
        if secret.obstacle:
            raise OperationError(f"cannot change {secret}", Reason.CONFIGURATION, cause=secret.obstacle)
        if (old := self.progress.current(secret)) == given:
            raise OperationError(
                f"the new password is already {secret}",
                Reason.REQUEST,
                advice="Put a different one into the --password-file",
            )
        if given is not None:
            return SecretChange(secret, ChangePhase.ACCEPTING, old, given)
        if secret.names(OwnerKind.ACCOUNT):
            new = generate_password(server.variables for server in servers)
        else:  # no server's policy applies, and one could ask for a longer password than a replica's channel stores
            new = secrets.token_hex(16).encode()
        return SecretChange(secret, ChangePhase.ACCEPTING, old, new)

    def _check(self, changes: Sequence[SecretChange], servers: Sequence[ServerPlan]) -> None:
        """Check that the accounts can be changed. Unless forced, refuse a server that takes one password."""
        for account in self._accounts(changes, servers):
            account.check()
        for change in changes:
            accounts = self._accounts([change], servers)
            single = [str(server.address) for account in accounts for server in account.with_one_password()]
            if not single:
                continue
            problem = (
                f"{', '.join(single)} cannot accept two passwords, so logins can fail for some seconds while "
                f"{change.secret} changes, and a client that this command cannot reconfigure fails until you give it "
                "the new password"
            )
            if not self._request.force:
                raise OperationError(f"{problem}", Reason.SETTINGS, advice="To change it anyway, add --force")
            self._observer.note(f"Warning: {problem}.")

    # Steps

    def _servers_accept(self, changes: Sequence[SecretChange], servers: Sequence[ServerPlan]) -> None:
        """Add the new passwords on the servers. Drop a change if their policy refuses it before any account has it."""
        for change in changes:
            for number, account in enumerate(self._accounts([change], servers)):
                try:
                    account.accept_both()
                except PasswordRejectedError:
                    # Several accounts can share a secret. After the first, one has the new password, so it is kept.
                    if number == 0:
                        self.progress.forget_old([change])
                        self.progress.end([change])
                    raise

    def _nodes_accept(self, changes: Sequence[SecretChange]) -> None:
        """Make the nodes accept the old and the new secrets, and prove the new ones."""
        checked_by_nodes = [change for change in changes if change.secret.is_checked_by_nodes]
        if checked_by_nodes:
            self._observer.step("Let the nodes accept the old and the new secrets")
            self._nodes.apply()
        if not self._observer.dry_run:
            for change in checked_by_nodes:
                self._prove_on_nodes(change)
        self.progress.advance(changes, ChangePhase.SWITCHING)

    def _prove_on_nodes(self, change: SecretChange) -> None:
        """Try the new token, or log in to each node with the new password. An unreachable node is only noted."""
        if change.secret.names(OwnerKind.ADMIN):
            self._nodes.check_token(companions(change.secret.files[0]).new)
        for user in change.secret.names(OwnerKind.USER):
            for node in self._nodes.view().nodes:
                try:
                    Login(user, change.new).connect(node).close()
                except ServerError as error:
                    if isinstance(error, Refused) and error.code in UNKNOWN_LOGIN:
                        raise OperationError(
                            Message(error, ". Clients still use the old password"), Reason.ACCOUNT
                        ) from error
                    self._observer.note(Message(f"The new password of {user} cannot be tried on {node}: ", error, "."))

    def _switch(self, changes: Sequence[SecretChange]) -> _Replicas:
        """Give the new secrets to the clients: the nodes, and then the replicas' channels. Return those replicas."""
        if changes:
            self._observer.step("Switch the nodes to the new secrets")
            self.progress.switch(changes)
            self._nodes.apply()
        return self._with_channels(changes, ClusterChannels.change)

    def _secrets_to_keep(self, changes: Sequence[SecretChange], replicas: _Replicas) -> dict[Secret, Sequence[Replica]]:
        """Return the secrets whose old value must stay valid, each with the known readers that may need it.

        One also stays without such readers: if the user has asked for that, if a server or node could not be asked, or
        if no changed channel has its user, whose clients are then unknown.
        """
        policy = self._request.old
        kept: dict[Secret, Sequence[Replica]] = {}
        for change in changes:
            users = change.secret.names(OwnerKind.USER)
            # Without a user of the nodes, no reader has the secret.
            if policy is OldSecret.NOW or (policy is OldSecret.WHEN_UNUSED and not users):
                continue
            readers, silent = self._other_readers(change, replicas)
            is_unused = not readers and not silent and replicas.are_all and replicas.users >= set(users)
            if policy is OldSecret.LATER or not is_unused:
                kept[change.secret] = readers
        return kept

    def _other_readers(self, change: SecretChange, replicas: _Replicas) -> KnownReaders:
        """Return the readers that log in with a secret, except for the `replicas`."""
        # Readers log in only as users of the nodes, so a token or an account on the source has none.
        if not (users := change.secret.names(OwnerKind.USER)):
            return KnownReaders((), ())
        known, silent = self._nodes.readers()
        return KnownReaders([one for one in known if one.user in users and one.id not in replicas.ids], silent)

    def _discard(self, changes: Sequence[SecretChange], replicas: _Replicas, waiting: Sequence[SecretChange]) -> None:
        """End the old secrets on the servers and on the nodes, and disconnect the readers that may have used them.

        Then record that the `changes` are done, and that the `waiting` ones keep their old secrets.
        """
        if changes:
            self._observer.check_interrupt(0.0 if self._observer.dry_run else _GRACE)
            with self._servers([change.secret for change in changes if change.old is not None]) as servers:
                self.progress.advance(changes, ChangePhase.DISCARDING)
                for account in self._accounts(changes, servers):
                    account.accept_both()  # for a server that has returned meanwhile
                    account.discard_old()
            self._observer.step("Let the nodes forget the old secrets")
            self.progress.forget_old(changes)
            self._nodes.apply()
            for change in changes:
                self._disconnect(self._other_readers(change, replicas))
        self.progress.end(changes, waiting)

    def _disconnect(self, readers: KnownReaders) -> None:
        """Disconnect the readers that may have logged in with an old password, and warn of nodes that listed none."""
        for reader in readers.known:
            # ``--discard-old`` may be meant for a leaked password, and the nodes take a moment to report who has used
            # the old one. So with that option, every connected reader is disconnected.
            if reader.connected and (reader.old_password or self._request.old is OldSecret.NOW):
                name = describe_readers([reader])
                self._observer.step(f"Disconnect {name}, which may have logged in with the old password")
                self._nodes.disconnect(reader)
        if readers.silent:
            self._observer.note_once(
                Message(
                    f"Warning: {', '.join(readers.silent)} did not list its readers, so one may still be connected "
                    "there with an old password. See ",
                    suggest("replicas list"),
                    ".",
                )
            )

    # Logins

    def _accounts(self, changes: Sequence[SecretChange], servers: Sequence[ServerPlan]) -> list[AccountChange]:
        """Return the change of each account that has one of these secrets, unless its old password is gone."""
        has_failover = self._nodes.files.config.source.failover.mode != "off"
        return [
            AccountChange(servers, user, change.old, change.new, has_failover, self._nodes.shares_accounts())
            for change in changes
            for user in change.secret.names(OwnerKind.ACCOUNT)
            if change.old is not None
        ]

    @contextlib.contextmanager
    def _servers(self, wanted: Sequence[Secret]) -> Iterator[list[ServerPlan]]:
        """Yield the servers that have the accounts, the current source first; none if no secret is an account's."""
        has_account = any(secret.names(OwnerKind.ACCOUNT) for secret in wanted)
        addresses = self._nodes.servers() if has_account else []
        with contextlib.ExitStack() as stack:
            servers: list[ServerPlan] = []
            for address in addresses:
                is_source = not servers
                if (session := self._log_in(address, Job.ATTACH, may_be_away=not is_source)) is None:
                    self._accept_absence(address, servers[0])
                    continue
                stack.callback(session.close)
                with naming(address):
                    servers.append(ServerPlan(session))
            yield servers

    def _accept_absence(self, address: Address, source: ServerPlan) -> None:
        """Refuse to go on without a server that does not respond. With ``--force``, only warn."""
        outlook: Text = (
            "It gets the new passwords when it replicates again, but until then the nodes cannot log in there. If it "
            "does not start replicating by itself, change the passwords once more"
        )
        reader = read_user(self._nodes.files.config.source)
        with naming(source.address):
            if not self._nodes.shares_accounts() or cluster_host(source.session, reader) == STANDBY_HOST:
                outlook = Message(
                    "The nodes cannot log in there with the new passwords until you run ", RESTORE_ACCOUNTS
                )
        problem = Message(f"{address} does not respond. ", outlook)
        if not self._request.force:
            advice = "Start it or retire it, or to go on without it, add --force"
            raise OperationError(problem, Reason.LOGIN, advice=advice)
        self._observer.note_once(Message("Warning: ", problem, "."))

    def _with_channels(
        self, changes: Sequence[SecretChange], action: Callable[[ClusterChannels, bytes], None]
    ) -> _Replicas:
        """Call `action` with each user's channels on each server, and its new password. Return what was found.

        The servers are those that failover manages, which may be away, and those named with ``--replica``, which must
        respond. An address that a reader has reported is never tried, because anyone with a leaked password could then
        collect the DBA's.
        """
        replicas = _Replicas()
        named = self._request.replicas
        users = {user for change in changes for user in change.secret.names(OwnerKind.USER)}
        if not users:  # only tokens or accounts on the source change, and no channel logs in with those
            return replicas
        cluster = self._nodes.view()
        # A candidate needs the whole binlog, so none replicates as a user that has a table filter.
        may_be_candidates = cluster.has_failover and not users <= set(cluster.filtered_users)
        managed = self._nodes.servers() if may_be_candidates else []
        for address in dict.fromkeys((*managed, *named)):
            if (session := self._log_in(address, Job.INSPECT, may_be_away=address not in named)) is None:
                replicas.are_all = False
                continue
            with contextlib.closing(session), naming(address):
                found = [(ClusterChannels(session, cluster, one.secret.names(OwnerKind.USER)), one) for one in changes]
                for channels, change in found:
                    action(channels, change.new)
                    replicas.users.update(channel.user for channel in channels.found)
                # The server counts as changed only if no other channel there may read the cluster with an old password.
                if all(channels.is_complete for channels, _ in found):
                    replicas.ids.add(replica_id(read_identity(session).key))
        return replicas

    def _log_in(self, address: Address, job: Job, *, may_be_away: bool) -> DbaSession | None:
        """Return a session, or None if the server does not respond and `may_be_away`. A refused login always raises."""
        with naming(address), first_login():
            try:
                return DbaSession(self._context.login, address, self._observer, job=job)
            except Disconnected:
                if may_be_away:
                    return None
                raise


def _in(changes: Sequence[SecretChange], *phases: ChangePhase) -> list[SecretChange]:
    """Return the changes that are in one of these phases now."""
    return [change for change in changes if change.phase in phases]
