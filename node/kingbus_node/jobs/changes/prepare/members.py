"""The other servers that may become the primary without Kingbus's failover: the source's replicas, and its group.

Any account that may replicate can register any address. So such an address gets only the password of the nodes' own
account, which allows no more than that, and never the DBA's.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from kingbus_node.dbserver import galera
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.group import Group, read_group, read_members
from kingbus_node.dbserver.facts.identity import STRIDE, ServerIdentity, read_identity
from kingbus_node.dbserver.facts.sessions import read_binlog_readers, read_replica_addresses
from kingbus_node.jobs.changes.prepare import check
from kingbus_node.jobs.changes.prepare.accounts import node_privileges
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.cluster_files.files import NodeAccount
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import mention
from kingbus_node.util.waiting import polling

REPLICATION_TIMEOUT: Final = 15.0
"""Seconds that the account may take to reach the members."""
_FIRST_PAUSE: Final = 0.2


class _Origin(Enum):
    """The way in which a member's address became known."""

    NAMED = auto()  # by the user, with --member
    GROUP = auto()  # by the source's Group Replication or Galera cluster
    REGISTERED = auto()  # by a replica itself, at the source
    GUESSED = auto()  # the host from which a replica connects, with the port of one that reports no host


class _Outcome(Enum):
    """The result of the last login to a member with the nodes' account."""

    UNVISITED = auto()
    READY = auto()
    DENIED = auto()  # it lacks the account or its privileges, or has another password for it
    UNREACHABLE = auto()


@dataclass(slots=True)
class _Member:
    """A server that may become the primary.

    :ivar problem: why the login has failed
    :ivar key: its RSA public key, once a login has shown it
    :ivar group: its group, if that is the source's
    """

    origin: _Origin
    address: Address  # without a host, for a replica that reports none
    identity: ServerIdentity | None = None
    outcome: _Outcome = _Outcome.UNVISITED
    problem: str = ""
    key: str = ""
    group: Group | None = None


class Members:
    """The source's members, and what a login with the nodes' account has shown about each."""

    def __init__(self, source: ServerPlan, named: Sequence[Address], account: NodeAccount, cluster_id: int) -> None:
        """Find the members. `cluster_id`: the server_id with which the cluster reads. Raises ServerError."""
        self._source = source
        self._account = account
        self._login = replace(source.session.login, user=account.user, password=account.password, origin="")
        self._in_group = read_members(source.session, source.group) if source.group else ()
        self._may_list_cluster = False
        found = [
            *(_Member(_Origin.NAMED, address) for address in named),
            *(_Member(_Origin.GROUP, address) for address in self._in_group),
            *self._find_replicas(cluster_id),
        ]
        self._members: list[_Member] = []
        seen = {source.address}
        for member in found:
            # Keep each address once. Replicas without a host may all have the same port, and are different servers.
            if member.address not in seen or not member.address.host:
                seen.add(member.address)
                self._members.append(member)

    def _find_replicas(self, cluster_id: int) -> list[_Member]:
        """Return the source's registered replicas except the cluster, and guess addresses for those without one."""
        session = self._source.session
        try:
            registered = read_replica_addresses(session)
        except QueryError, Refused:  # the DBA's account may not list them
            return []
        dumps = [(dump.user, dump.host.rpartition(":")[0] or dump.host) for dump in read_binlog_readers(session)]
        cluster_hosts = {host for user, host in dumps if user == self._account.user}

        def is_cluster(server_id: int, host: str) -> bool:
            # Toward MariaDB, a cluster adds a multiple of `STRIDE` to its id. If the files have another id than the
            # running cluster, such a large id from a host that reads with the nodes' account gives it away.
            has_its_id = (server_id - cluster_id) % STRIDE == 0
            return has_its_id or (server_id >= STRIDE and host in cluster_hosts)

        replicas = [
            _Member(_Origin.REGISTERED, address, identity)
            for identity, address in registered
            if not is_cluster(identity.server_id, address.host)
        ]
        # The nodes' account reads the binlog, but no replica was recognized as the cluster, so it may still be in the
        # list. That happens on Kubernetes, where the operator chooses its id. The cluster reports no host.
        self._may_list_cluster = bool(cluster_hosts) and len(replicas) == len(registered)
        # A replica without report_host registers only its port. Try each such port on each host that reads the binlog.
        ports = sorted({replica.address.port for replica in replicas if not replica.address.host} - {0})
        hosts = sorted({host for user, host in dumps if user != self._account.user})
        return replicas + [_Member(_Origin.GUESSED, Address(host, port)) for host in hosts for port in ports]

    def check_galera(self) -> None:
        """Raise OperationError if the members of a Galera cluster would number transactions differently."""
        source = self._source
        # The source is in no group, or in one of MySQL servers, whose members always agree on GTIDs.
        if source.group is None or source.group.galera is None:
            return
        groups: list[Group | None] = [source.group]
        for member in self._members:
            if member.origin in (_Origin.NAMED, _Origin.GROUP):  # these are trusted with the DBA's account
                with (
                    contextlib.suppress(ServerError),  # `report` names a member that cannot be reached
                    contextlib.closing(source.session.login.connect(member.address)) as connection,
                ):
                    groups.append(self._if_same(read_group(connection)))
        if problem := galera.gtid_problem(groups):
            raise OperationError(f"{source.address} {problem}", Reason.SETTINGS)
        if warning := galera.drift_warning(groups):
            source.session.observer.note(f"Warning: {source.address} {warning}.")

    def _if_same(self, group: Group | None) -> Group | None:
        """Return a group if it is the source's, and otherwise None."""
        own = self._source.group
        return group if group is not None and own is not None and group.name == own.name else None

    def all_have_account(self) -> bool:
        """Log in to each member, and return whether all are known to have the account."""
        self._visit_all()
        return not self._unconfirmed()

    def await_account(self, *, is_coming: bool) -> None:
        """Log in to each member. `is_coming`: the account was just logged, so wait for those that lack it."""
        if self._members:
            self._source.session.observer.step(f"Look for the account {self._account.user} on the other members")
        for _ in polling(REPLICATION_TIMEOUT, _pause_after, self._source.session.tick):
            was_denied = self._visit_all()
            if not (was_denied and is_coming and self._unconfirmed()):
                break

    def _visit_all(self) -> bool:
        """Visit the members whose outcome can still change, and return whether any has denied the login."""
        for member in self._members:
            # A denied login may succeed once the account has replicated. An unreachable member is not tried again.
            if member.address.host and member.outcome in (_Outcome.UNVISITED, _Outcome.DENIED):
                self._source.session.tick()
                self._visit(member)
        return any(member.outcome is _Outcome.DENIED for member in self._members)

    def _visit(self, member: _Member) -> None:
        """Log in to a member with the nodes' account, and record the outcome in it."""
        try:
            with contextlib.closing(self._login.connect(member.address)) as connection:
                wanted = node_privileges(connection.dialect, self._account, failover=False)
                if missing := read_grants(connection).missing(wanted):
                    member.outcome = _Outcome.DENIED
                    member.problem = f"it lacks {', '.join(missing)} there"
                    return
                identity = read_identity(connection)
                member.key = check.public_key(connection)
                member.identity = identity
                member.group = self._if_same(read_group(connection))
                member.outcome = _Outcome.READY
        except ServerError as error:
            is_denied = isinstance(error, Refused) and error.code in UNKNOWN_LOGIN
            member.outcome = _Outcome.DENIED if is_denied else _Outcome.UNREACHABLE
            member.problem = str(error)

    @property
    def keys(self) -> dict[Address, str]:
        """The public key of each member that was reached, and has one."""
        return {member.address: member.key for member in self._members if member.key}

    def _unconfirmed(self) -> list[_Member]:
        """Return the members that are not known to have the account, under this or another address."""
        ready = [member for member in self._members if member.outcome is _Outcome.READY]
        identities = {member.identity for member in ready}
        origins = [_Origin.NAMED, _Origin.REGISTERED]  # a guessed address need not be a member's
        if not self._covers_group(ready):
            origins.append(_Origin.GROUP)
        left = [
            member
            for member in self._members
            if member.outcome is not _Outcome.READY and member.origin in origins and member.identity not in identities
        ]
        hostless = [member for member in left if not member.address.host]
        if self._may_list_cluster and len(hostless) == 1:  # that one is the cluster itself
            left.remove(hostless[0])
        return left

    def _covers_group(self, ready: Sequence[_Member]) -> bool:
        """Return whether the source and the `ready` members are the whole group, whatever their addresses."""
        servers = [(self._source.group, self._source.identity), *((one.group, one.identity) for one in ready)]
        # The members of a Galera cluster may share one server_id.
        reached = {group.member or identity for group, identity in servers if group is not None}
        return len(reached) >= len(self._in_group)

    def report(self, *, needs_keys: bool) -> list[str]:
        """Say what the visits have shown. Return the work that is left on the members that the user has named."""
        observer = self._source.session.observer
        left = []
        if ready := [str(member.address) for member in self._members if member.outcome is _Outcome.READY]:
            observer.note(
                f"The account {self._account.user} works on {', '.join(ready)}. The nodes follow a promotion if "
                "source.endpoints lists that server, or has an address that moves to it."
            )
        for member in self._unconfirmed():
            text = " ".join(self._describe(member, needs_keys=needs_keys))
            if member.origin is _Origin.NAMED:
                left.append(text)
            else:
                observer.note(f"Warning: {text}")
        return left

    def warn_of_unlisted(self, endpoints: Sequence[Address]) -> None:
        """Warn if the nodes know a group by the address of one member. Any other address may be one that moves."""
        reached = [one.address for one in self._members if one.outcome is _Outcome.READY and one.group is not None]
        others = [address for address in reached if address in self._in_group]
        if others and len(endpoints) == 1 and endpoints[0] in self._in_group:
            self._source.session.observer.note(
                Message(
                    f"Warning: source.endpoints has only the member {endpoints[0]}, so the cluster stops while that "
                    f"one is down. Set it to [{', '.join(map(str, (*endpoints, *others)))}] before the nodes first "
                    "start, or later give these to ",
                    mention("source switch"),
                    ".",
                )
            )

    def _describe(self, member: _Member, *, needs_keys: bool) -> Iterator[str]:
        """Yield the sentences on an unconfirmed member. `needs_keys`: the nodes can log in only with its public key."""
        user = self._account.user
        if member.outcome is _Outcome.DENIED:
            yield f"{member.address} does not accept the account {user} ({member.problem})."
            yield "If it becomes the primary, the nodes cannot read from it."
            yield f"Check that it is up to date, does not filter the schema mysql, and has no other account {user}."
            yield "Then run this again on the primary."
            return
        if member.address.host:
            yield f"{member.address} could not be reached ({member.problem})."
        else:
            assert member.identity is not None  # it has registered
            yield f"The replica with server_id {member.identity.server_id} has no report_host, and was not reached."
        if needs_keys:
            yield "If it becomes the primary, the nodes cannot log in, because they lack its public key."
        else:
            yield f"So it is not known whether the account {user} has arrived there."
        if member.origin is _Origin.NAMED:
            yield "Run this again once it is up."
        else:
            yield "If it can be promoted, run this again with its address after --member."


def _pause_after(waited: float) -> float:
    """Double the pause each time, because a server counts and logs each refused login."""
    return min(waited + _FIRST_PAUSE, REPLICATION_TIMEOUT - waited)
