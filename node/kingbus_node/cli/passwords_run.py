"""Runs the commands of ``kingbus passwords`` on a cluster, and says where the secrets are. Needs the ``node`` extra."""

from __future__ import annotations

import contextlib
import functools
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import quote

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError, RefusedError
from kingbus_node.cli.given_password import read_given_password
from kingbus_node.cli.job import AGAIN, provisioning
from kingbus_node.cli.output import field, items, printable
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.jobs.changes.passwords.inventory import OwnerKind, Secret, find_secrets, select_secrets, shortest_name
from kingbus_node.jobs.changes.passwords.rotation import (
    KeptSecret,
    KnownReader,
    KnownReaders,
    OldSecret,
    Rotation,
    RotationOptions,
)
from kingbus_node.jobs.cluster_files.apply.rollout import Rollout, UnreachedHostsError
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.util.addresses import MYSQL_PORT, Address

_STATUS_ATTEMPTS: Final = 5  # a busy node can miss the 1.5 s in which another one expects its readers


@dataclass(frozen=True, slots=True)
class PasswordsCommand:
    """The options that the commands share. No names mean all secrets. Methods raise ClickException."""

    client: AdminClient
    directory: Path
    defaults_file: Path | None
    replicas: Sequence[Address]
    force: bool
    dry_run: bool

    def rotate(self, names: Sequence[str], password_file: Path | None, old: OldSecret) -> None:
        with self._open(old) as (rotation, rollout, observer):
            files = rollout.files
            secrets = find_secrets(files)
            wanted = select_secrets(secrets, names) if names else [one for one in secrets if not one.obstacle]
            for secret in (one for one in secrets if one.obstacle and not names):
                observer.note(f"Warning: {secret} is left as it is, because {secret.obstacle}.")
            if files.config.source.failover.mode != "off" and any(one.names(OwnerKind.ADMIN) for one in wanted):
                _warn_of_checks_with_token(rollout, observer)
            kept = rotation.rotate(wanted, None if password_file is None else _read_given(password_file, wanted))
            for secret in () if self.dry_run else wanted:
                self._say(
                    f"Changed {secret}. It is in {' and '.join(str(files.shown(file)) for file in secret.files)}."
                )
            for one in kept:
                self._say(_describe_kept(one, shortest_name(one.secret, secrets)))

    def discard(self, names: Sequence[str]) -> None:
        with self._open(OldSecret.WHEN_UNUSED) as (rotation, rollout, _):
            secrets = find_secrets(rollout.files)
            found = map(rotation.progress.find, select_secrets(secrets, names) if names else secrets)
            if not (changes := [change for change in found if change is not None]):
                self._say("No old password is valid, so there is nothing to discard.")
                return
            rotation.discard(changes)
            for change in () if self.dry_run else changes:
                self._say(f"The old password of {shortest_name(change.secret, secrets)} is no longer valid.")

    @contextlib.contextmanager
    def _open(self, old: OldSecret) -> Iterator[tuple[Rotation, Rollout, Observer]]:
        read_login = functools.cache(lambda: Login.read(self.defaults_file))
        with (
            provisioning("the source", dry_run=self.dry_run) as observer,
            Rollout.open(self.directory, self.client, observer, require_all=not self.force) as rollout,
        ):
            nodes = _RolloutNodes(rollout, observer, force=self.force)
            options = RotationOptions(read_login, self.replicas, old, self.force)
            try:
                yield Rotation(nodes, options, observer), rollout, observer
            except OperationError as error:
                if error.reason is Reason.OTHER and isinstance(error.__cause__, ServerError):  # as in a failover
                    raise OperationError(f"{error}. {AGAIN}") from error
                raise
            if nodes.missed:
                observer.note(
                    f"Warning: {', '.join(sorted(nodes.missed))} still has the old secrets, which it accepts and with "
                    "which it cannot log in. Run `kingbus config apply` as soon as it is back."
                )

    def _say(self, text: str) -> None:
        for line in text.splitlines():
            click.echo(f"-- {printable(line)}" if self.dry_run else printable(line))


def _warn_of_checks_with_token(rollout: Rollout, observer: Observer) -> None:
    for name, client in rollout.clients().items():
        try:
            client.send("GET", "/route")  # it came with the release whose checks ignore the token
        except (click.ClickException, AdminError) as error:
            if isinstance(error, RefusedError) and error.status == HTTPStatus.NOT_FOUND:
                observer.note(
                    f"Warning: {name} is of a release that needs the admin token for HAProxy's checks. If you use "
                    "HAProxy, give it the new token at once, or it shuts applications out."
                )


def _read_given(file: Path, wanted: Sequence[Secret]) -> bytes:
    if len(wanted) > 1:
        names = " or ".join(str(secret.owners[0]) for secret in wanted)
        raise OperationError(f"that name has several passwords, and --password-file is for one. Write {names}")
    return read_given_password(file)


def _describe_kept(kept: KeptSecret, name: str) -> str:
    users = f", and may be in use by {', '.join(map(str, kept.readers))}" if kept.readers else ""
    replicas = " With --replica HOST:PORT, that also gives a replica the new one." if kept.readers else ""
    return (
        f"The old password of {name} stays valid{users}.\n"
        f"When its clients have the new one, run `kingbus passwords discard {shlex.quote(name)}`.{replicas}"
    )


class _RolloutNodes:
    """The `RunningNodes` of a cluster's directory. `missed`: the hosts that `force` has gone on without."""

    def __init__(self, rollout: Rollout, observer: Observer, *, force: bool) -> None:
        self._rollout, self._observer, self._force = rollout, observer, force
        self.files, self.old_nodes = rollout.files, rollout.old_nodes
        self.missed: set[str] = set()

    def apply(self) -> None:
        try:
            self._rollout.apply()
        except UnreachedHostsError as error:
            if not self._force:
                problem = "\n".join(self._rollout.unreached.values())
                raise OperationError(f"{problem}\nRun the same command again when it is back") from error
            self.missed.update(error.hosts)

    def view(self) -> ClusterView:
        return read_cluster(self._client())

    def servers(self) -> list[Address]:
        source, settings = self._client().get("/v1/source"), self.files.config.source
        stored = [Address.parse(str(one), MYSQL_PORT) for one in items(field(source, "settings", "endpoints"))]
        current = Address.parse(str(field(source, "status", "endpoint") or stored[0]), MYSQL_PORT)
        return list(dict.fromkeys((current, *(stored if settings.failover.mode == "off" else settings.servers))))

    def readers(self) -> KnownReaders:
        status = self._full_status(1 if self._force else _STATUS_ATTEMPTS)
        readers = [
            KnownReader(
                id=str(field(replica, "id")),
                host=Address.parse(str(field(replica, "host"))).host,
                user=str(field(replica, "user")),
                is_connected=bool(field(replica, "connected")),
                has_old_password=bool(field(replica, "old_password")),
            )
            for replica in items(field(status, "replicas"))
        ]
        return KnownReaders(list(dict.fromkeys(readers)), [str(node) for node in items(field(status, "silent"))])

    def _full_status(self, attempts: int) -> object:
        status = self._client().get("/v1/status?all=true")
        return self._full_status(attempts - 1) if attempts > 1 and field(status, "silent") else status

    def disconnect(self, reader: KnownReader) -> None:
        if self._observer.dry_run:
            return
        try:
            self._client().send("DELETE", f"/v1/replicas/{quote(reader.id, safe='')}")
        except RefusedError as error:
            if error.status != HTTPStatus.NOT_FOUND:  # it has left meanwhile
                raise

    def check_token(self, file: Path) -> None:
        for client in self._rollout.clients().values():
            client.at(client.url, self.files.shown(file)).get("/v1/status?local=true")

    def _client(self) -> AdminClient:
        """Return a client of a node that is in contact with the cluster, with the token that is current now."""
        for client in self._rollout.clients().values():
            with contextlib.suppress(click.ClickException):
                if field(client.get("/v1/status?local=true"), "leader") and not client.stale:
                    return client
        raise OperationError("no node is in contact with a leader. Run the same command again when one is")
