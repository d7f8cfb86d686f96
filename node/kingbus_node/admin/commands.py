"""Administrative commands. Any node accepts them; the leader validates, proposes, and waits for the commit."""

import contextlib
import hmac
import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import wraps
from inspect import signature
from types import MethodType
from typing import Concatenate, Final, cast, get_type_hints

from pydantic import BaseModel

from kingbus_node.admin import bodies
from kingbus_node.api.failover import DrainResult, Primary, PromotionResult, RejoinCheck, SavedErrant
from kingbus_node.api.placement import Place
from kingbus_node.api.replicas import Serving, UserFilter
from kingbus_node.api.source import SourceDetails
from kingbus_node.api.standby import HandOverResult, TakeoverResult
from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.cluster.bootstrap import NewCluster
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.filtered_replicas import without_filtered
from kingbus_node.cluster.forwarding import LeaderForwarder, LeaderlessError, leadership_errors
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.members import MemberKind
from kingbus_node.cluster.proofs import has_proof, without_proof
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.schema import Config
from kingbus_node.failover.controller import FailoverController
from kingbus_node.failover.history import lost_by_promotion
from kingbus_node.failover.nodes import node_addresses, replica_address
from kingbus_node.failover.sites.leader_zone import preferred_to
from kingbus_node.healing.errant_files import with_dismissed, with_saved
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.ingest.status import settings_view, source_view
from kingbus_node.ingest.switch import COMMIT_TIMEOUT, SourceSwitcher, as_rejection
from kingbus_node.raft.errors import DeadlineError
from kingbus_node.retention.controller import RetentionController
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.source import settings
from kingbus_node.source.status import SourceState
from kingbus_node.store.entry import Json
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, Metadata, StoredSettings
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.last_release import ARGUMENTS_BY_POSITION
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.tokens import TokenError, TokenFile
from kingbus_node.util.typed_json import decode
from kingbus_node.util.waiting import polling

_QUERY_RPC: Final = "look"
_COMMAND_RPC: Final = "order"
_SQL_PURGE_RPC: Final = "sql-purge"
_COMMAND_TIMEOUT: Final = 180.0
"""Timeout for a forwarded command. Some commands wait for a member to catch up."""
_QUERY_TIMEOUT: Final = 3.0
_ELECTION_WAIT: Final = 10.0  # how long a SQL client waits for a leader to be elected
_CONNECT_WAIT: Final = 5.0
_POLL_INTERVAL: Final = 0.05

type _Command[**P, T] = Callable[Concatenate[AdminCommands, P], T]
type _Request[R, T] = Callable[[AdminCommands, R], T]
_FORWARDED: Final[dict[str, dict[str, Callable[..., object]]]] = {}  # by stream and name


def _on_leader[**P, T](name: str, stream: str = _COMMAND_RPC) -> Callable[[_Command[P, T]], _Command[P, T]]:
    """Make a method run on the leader, whichever node it is called on, and raise its errors as `CommandRejected`.
    The peer protocol includes `name`, `stream`, the order of the arguments, and the fields of the result.
    """

    def decorate(method: _Command[P, T]) -> _Command[P, T]:
        command = _FORWARDED.setdefault(stream, {})[name] = as_rejection()(method)

        @wraps(method)
        def forward(self: AdminCommands, /, *arguments: P.args, **options: P.kwargs) -> T:
            bound = signature(method).bind(self, *arguments, **options)
            bound.apply_defaults()
            return cast("T", self._forwarders[stream](MethodType(command, self), *bound.args[1:]))

        return forward

    return decorate


def _request_on_leader[R: BaseModel, T](name: str) -> Callable[[_Request[R, T]], _Request[R, T]]:
    """Like `_on_leader`, for a method whose one argument is a `request`. Its fields travel by name."""

    def decorate(method: _Request[R, T]) -> _Request[R, T]:
        @wraps(method)
        def run(self: AdminCommands, /, *arguments: Json, **fields: Json) -> T:
            fields.update(zip(ARGUMENTS_BY_POSITION[name], arguments, strict=False))
            return method(self, get_type_hints(method)["request"](**fields))

        command = _FORWARDED.setdefault(_COMMAND_RPC, {})[name] = as_rejection()(run)

        @wraps(method)
        def forward(self: AdminCommands, request: R) -> T:
            return self._forwarders[_COMMAND_RPC](MethodType(command, self), **request.model_dump())  # type: ignore[no-any-return]

        return forward

    return decorate


class AdminCommands:
    """The administrative commands. Thread-safe. A rejected command raises `CommandRejected` with the reason."""

    def __init__(
        self,
        live: LiveConfig,
        log: Log,
        cluster: Cluster,
        ingest: IngestManager,
        retention: RetentionController,
        switcher: SourceSwitcher,
        failover: FailoverController,
        init_warnings: Callable[[], Sequence[Text]],
        table_filters: Callable[[], Mapping[str, TableFilter]],
    ) -> None:
        """`init_warnings` returns the warnings for when a new, empty cluster starts on this node."""
        self._init_warnings = init_warnings
        self._table_filters = table_filters
        self._live = live
        self._log = log
        self._cluster = cluster
        self._ingest = ingest
        self._retention = retention
        self._switcher = switcher
        self._failover = failover
        token = live.current.admin.token_file
        self._token = None if token is None else TokenFile(token)
        self._forwarders = {
            stream: LeaderForwarder(
                cluster,
                stream,
                _QUERY_TIMEOUT if stream == _QUERY_RPC else _COMMAND_TIMEOUT,
                {name: MethodType(command, self) for name, command in commands.items()},
                None if stream == _SQL_PURGE_RPC else self._token_proofs,
                is_audited=stream != _QUERY_RPC,
            )
            for stream, commands in _FORWARDED.items()
        }

    @property
    def _config(self) -> Config:
        return self._live.current

    def _token_proofs(self) -> list[str]:
        """Return an HMAC for each valid admin token, which proves it without revealing it on an unencrypted link."""
        if self._token is None:
            return []
        cluster = self._cluster.cluster_id.encode()
        try:
            return [hmac.new(token.encode(), cluster, "sha256").hexdigest() for token in self._token.accepted()]
        except TokenError as error:
            raise CommandRejected(Message(error), Rejection.UNAVAILABLE) from error

    # -- the source

    @_on_leader("source", _QUERY_RPC)
    def source(self) -> SourceDetails:
        self._cluster.leader_term()
        return self._details()

    def _details(self) -> SourceDetails:
        """Return the source details without checking leadership, which may have moved since a command succeeded."""
        status = self._ingest.status()
        state = self._log.state
        view = source_view(status, state, is_leader=True)
        return SourceDetails(
            settings=settings_view(settings.for_display(self._config, state.metadata)),
            status=view,
            missing=status.missing,
            identity=status.identity,
            tls=status.tls,
            compression=status.compression,
            warnings=list(status.warnings),
        )

    @_on_leader("set_source")
    def set_source(self, changes: Mapping[str, Json]) -> SourceDetails:
        """Change source settings. If the cluster is connected to the source, it reconnects."""
        if "endpoints" in changes and self._config.source.failover.mode != "off":
            why = ", which enables semi-sync on the new source before clients write to it"
            advice = Message("use ", suggest("source promote"), why)
            raise CommandRejected("cannot change the endpoints while source.failover is on", advice=advice)
        action = "the source settings are being changed"
        values = dict(changes)
        forgotten: Changes = {}
        if values.pop("forget_other_replicas", False):
            self._check_would_acknowledge(values)
            forgotten = Metadata.other_acknowledgers.to(0)
        leader_term = self._change_settings(
            action, lambda metadata: settings.with_changes(self._config, metadata, values), forgotten
        )
        self._await_source(leader_term)
        return self._details()

    @_on_leader("stop_source")
    def stop_source(self) -> None:
        """Stop replication from the source. Nothing that the source writes after this returns enters the log."""
        action = "replication from the source is being stopped"
        leader_term = self._change_settings(
            action, lambda metadata: settings.with_stopped(self._config, metadata, value=True)
        )
        if not self._ingest.await_applied(leader_term, COMMIT_TIMEOUT):
            raise DeadlineError(
                "replication is stopping, but its last events are not committed yet: check that the cluster has "
                "a quorum"
            )

    @_on_leader("start_source")
    def start_source(self) -> None:
        action = "replication from the source is being started"
        if self._log.state.metadata.awaits_source:
            self._cluster.leader_term()
            self._switcher.check_last_source()
        leader_term = self._change_settings(
            action,
            lambda metadata: settings.with_stopped(self._config, metadata, value=False),
            Metadata.continued_archive.to(None),
        )
        self._await_source(leader_term)

    def _check_would_acknowledge(self, changes: Mapping[str, Json]) -> None:
        """Raise CommandRejected if forgetting the other semi-sync replicas would not make the cluster acknowledge."""
        self._cluster.leader_term()
        metadata = self._log.state.metadata
        if not changes.get("semi_sync", settings.effective_settings(self._config, metadata).semi_sync):
            raise CommandRejected(
                "the cluster acknowledges nothing, because source.semi_sync is false: add --semi-sync"
            )
        if metadata.other_acknowledgers and (count := self._ingest.count_other_replicas()):
            raise CommandRejected(
                f"the source still counts other semi-sync replicas ({count}), so the cluster would not acknowledge. If "
                "they are gone, KILL their Binlog Dump threads on the source, or wait until it notices, and try again"
            )

    def _await_source(self, leader_term: LeaderTerm) -> None:
        """Wait a few seconds for the source reader to connect or fail, so that its status reflects new settings."""
        deadline = time.monotonic() + _CONNECT_WAIT
        if not self._ingest.await_applied(leader_term, _CONNECT_WAIT):
            return
        for _ in polling(deadline - time.monotonic(), _POLL_INTERVAL):
            status = self._ingest.status()
            if status.error is not None or status.state is not SourceState.CONNECTING:
                return

    def _change_settings(
        self, what: str, make: Callable[[Metadata], StoredSettings], also: Changes | None = None
    ) -> LeaderTerm:
        """Commit and apply the source settings that `make` derives from the log's metadata, together with the changes
        `also`. Return the leader term.
        """
        with self._switcher.lock.hold(what):
            leader_term = self._cluster.leader_term()
            index = self._ingest.metadata.update(
                leader_term, lambda now: Metadata.settings.to(make(now)) | (also or {}), _deadline()
            )
            if index is not None:
                self._ingest.reload_settings(leader_term, index)  # applies even if the commit comes after the timeout
                if not leader_term.wait_committed(index, _deadline()):
                    raise DeadlineError(
                        "the change was not committed in time, but may still be: check that the cluster has a quorum"
                    )
            return leader_term

    @_on_leader("switch_source")
    def switch_source(
        self, changes: Mapping[str, Json], force: bool, accept_purged: bool = False, reset_log: bool = False
    ) -> SourceDetails:
        """Switch to another source if it has every transaction in the log. Otherwise the old source stays in use."""
        leader_term = self._cluster.leader_term()
        if reset_log:
            changes = {"start": "earliest", **changes}
        self._switcher.switch(leader_term, changes, force=force, accept_purged=accept_purged, reset_log=reset_log)
        return self._details()

    @_on_leader("primary", _QUERY_RPC)
    def primary(self) -> Primary:
        self._cluster.leader_term()
        return self._failover.view()

    @_request_on_leader("promote")
    def promote(self, request: bodies.Promotion) -> PromotionResult:
        run = self._failover.dry_run if request.dry_run else self._failover.promote
        return run(request.to, accept_loss=request.accept_loss)

    @_request_on_leader("take_over")
    def take_over(self, request: bodies.TakeoverRequest) -> TakeoverResult:
        self._cluster.leader_term()
        return self._failover.takeover.run(
            request.to,
            accept_loss=request.accept_loss,
            application_stopped=request.application_stopped,
            dry_run=request.dry_run,
        )

    @_request_on_leader("hand_over")
    def hand_over(self, request: bodies.HandOverRequest) -> HandOverResult:
        leader_term = self._cluster.leader_term()
        return self._failover.hand_over.run(leader_term, dry_run=request.dry_run, accept_loss=request.accept_loss)

    @_request_on_leader("drain")
    def drain(self, request: bodies.DrainRequest) -> DrainResult:
        return self._failover.drain(request.server, undo=request.undo)

    @_on_leader("readmit")
    def rejoin(self, server: str) -> None:
        self._failover.rejoin(server)

    @_on_leader("check_rejoin")
    def check_rejoin(self, server: str, identity: str, server_id: str) -> RejoinCheck:
        return self._failover.check_rejoin(server, identity, server_id)

    @_on_leader("attach")
    def attach(self, server: str) -> None:
        """Start replication on a server for the command that is rewinding or rebuilding it."""
        self._failover.rejoin(server, provisioning=True)

    @_on_leader("list_errant")
    def list_errant(self, record: Json) -> None:
        """List the `SavedErrant` of a rewind or a rebuild by hand, and keep the cluster degraded over it."""
        leader_term = self._cluster.leader_term()
        saved = decode(SavedErrant, record)
        promotion = lost_by_promotion(self._log.state, self._config, Address.parse(saved.server))
        listed = replace(saved, promotion=promotion or 0, may_be_seen=True)
        self._ingest.metadata.commit(leader_term, lambda old: with_saved(old, listed), "the saved transactions")

    @_on_leader("dismiss_errant")
    def dismiss_errant(self, file_id: str) -> None:
        """End the alert about a file of errant transactions."""
        leader_term = self._cluster.leader_term()
        self._ingest.metadata.commit(leader_term, lambda old: with_dismissed(old, file_id), "the dismissal")

    @_on_leader("record_comparison")
    def record_comparison(
        self, identity: str, seconds: float, equal: bool, clears_mark: bool, uncopied: Sequence[str] | None = None
    ) -> None:
        """Record that a candidate was compared with the source. Only a standby lists `uncopied` accounts."""
        leader_term = self._cluster.leader_term()
        self._failover.doubts.record_comparison(
            leader_term, identity, seconds, equal=equal, clears_mark=clears_mark, uncopied_accounts=uncopied
        )

    @_on_leader("forget_filtered")
    def forget_filtered(self, replica: str) -> None:
        """Forget what is known about a server's rows, because its data has been replaced."""

        def change(metadata: Metadata) -> Changes:
            if replica not in dict(metadata.filtered_replicas) and not has_proof(metadata, replica):
                advice = Message("for the replicas' IDs and table filters, run ", suggest("replicas list", "--all"))
                raise CommandRejected(f"there is no filtered replica {replica!r}", Rejection.NOT_FOUND, advice=advice)
            return without_filtered(metadata, replica) | without_proof(metadata, replica)

        self._ingest.metadata.commit(self._cluster.leader_term(), change, "the list of filtered replicas")

    # -- this node

    def serving(self) -> Serving:
        config = self._config
        state = self._log.state
        nodes = node_addresses(self._cluster.members(), self._cluster.info_of, config.raft.isolation)
        if (own := replica_address(config)) is not None:
            nodes[own] = True
        filters = self._table_filters()
        return Serving(
            nodes=[str(node) for node in sorted(nodes, key=lambda node: (not nodes[node], str(node)))],
            server_id=config.serve.server_id,
            source_server_id=settings.effective_settings(config, state.metadata).server_id,
            log=json.dumps(state.to_json()),
            filtered_users=list(filters),
            filters=[UserFilter(user, one.include, one.exclude) for user, one in filters.items()],
        )

    def bootstrap(self, cluster_id: str | None, incarnation: str | None, voters: int) -> NewCluster:
        """Bootstrap a new cluster on this node, whose data directory must be empty."""
        with leadership_errors(), as_rejection():
            number = None if incarnation is None else int(incarnation)
            warnings = tuple(self._init_warnings())  # before the new cluster stores anything itself
            created = self._cluster.bootstrapper.bootstrap(
                cluster_id=cluster_id, incarnation=number, voters=voters, deadline=_deadline()
            )
            return replace(created, warnings=warnings)

    def bootstrap_from_log(self) -> NewCluster:
        """Bootstrap a new cluster from this node's log, to recover from the permanent loss of a majority."""
        with leadership_errors(), as_rejection():
            return self._cluster.bootstrapper.force_new_cluster(_deadline())

    # -- the cluster

    @_on_leader("add_member")
    def add_member(self, name: str, address: str, role: MemberKind, priority: int) -> None:
        """Add a member and wait for the commit. The member catches up before it gets a vote."""
        try:
            parsed = Address.parse(address)
        except ValueError as error:
            raise CommandRejected(f"address: {error}", Rejection.INVALID) from error
        if not parsed.port:
            raise CommandRejected(f"address: {address} has no port", Rejection.INVALID)
        self._cluster.membership.add(
            name or str(parsed), str(parsed), role=role, priority=priority, deadline=_deadline()
        )

    @_on_leader("remove_member")
    def remove_member(self, name: str) -> None:
        """Remove a member by name or address, and wait for the commit."""
        self._cluster.membership.remove(name, _deadline())

    @_on_leader("transfer")
    def transfer(self, to: str | None) -> str:
        """Transfer the leadership and return the new leader's name."""
        return self._cluster.membership.transfer(to, _deadline())

    @_on_leader("set_places")
    def set_places(self, places: Mapping[str, Mapping[str, str]]) -> None:
        """Replace the places that the operator has reported. Each has the fields of `Place`."""
        reported = {name: Place(place["host"], place["zone"]) for name, place in places.items()}
        leader_term = self._cluster.leader_term()
        self._ingest.metadata.commit(leader_term, lambda _: Metadata.places.to(reported), "the placement")

    def transfer_warning(self, leader_name: str) -> str:
        """Return a warning if this new leader will hand over to the source's zone by itself, or ''."""
        members = self._cluster.members()
        leader = next((member for member in members if member.name == leader_name), None)
        nearer = [] if leader is None else preferred_to(leader, members, self._live.current, self._log.state.metadata)
        if not nearer:
            return ""
        return (
            f"{leader_name} is outside the source's zone, so the leadership will move to "
            f"{' or '.join(member.name for member in nearer)} in a minute or more. To keep it on {leader_name}, give "
            "that node a higher raft.priority"
        )

    # -- the binlogs

    def _purge(self, to: str | None, before: float | None, dry_run: bool = False) -> PurgeOutcome | None:
        """Purge the binlogs before the file `to` or the Unix time `before`: see `RetentionController.purge`."""
        with _archive_errors():
            return self._retention.purge(to, before, dry_run=dry_run)

    purge = _on_leader("purge")(_purge)
    _purge_without_token = _on_leader("purge", _SQL_PURGE_RPC)(_purge)

    def purge_for_client(self, to: str | None, before: float | None) -> PurgeOutcome | None:
        """Run PURGE BINARY LOGS for a SQL client that is already authorized, so no admin token is needed."""
        for _ in polling(_ELECTION_WAIT, _POLL_INTERVAL):
            with contextlib.suppress(LeaderlessError):
                return self._purge_without_token(to, before)
        return self._purge_without_token(to, before)

    @_on_leader("free_disk")
    def free_disk(self, to: str | None, before: float | None, dry_run: bool = False) -> int:
        """Delete the local copies of the archived files that `purge` selects. Return the bytes freed on the leader."""
        if self._config.archive.url is None:
            raise CommandRejected("--keep-archived needs an archive, and archive.url is not set")
        with _archive_errors():
            return self._retention.free_disk(to, before, dry_run=dry_run)


@contextmanager
def _archive_errors() -> Iterator[None]:
    try:
        yield
    except RetryLaterError as error:
        raise CommandRejected("nothing was deleted", Rejection.UNAVAILABLE, cause=error) from error


def _deadline() -> float:
    return time.monotonic() + COMMIT_TIMEOUT
