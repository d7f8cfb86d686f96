"""The jobs ``kingbus passwords rotate`` and ``discard``.

They raise OperationError, AdminError, ConfigError and OSError.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from kingbus_node.api.replicas import Replica
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.jobs.changes.given_password import read_given_password
from kingbus_node.jobs.changes.passwords.inventory import OwnerKind, Secret, find_secrets, select_secrets, shortest_name
from kingbus_node.jobs.changes.passwords.nodes import RunningNodes
from kingbus_node.jobs.changes.passwords.rotation import PasswordsRequest, Rotation
from kingbus_node.jobs.cluster_files.files import Place
from kingbus_node.jobs.context import JobContext


@dataclass(frozen=True, slots=True)
class RotatedSecret:
    name: str  # as on the command line
    description: str
    places: Sequence[Place]
    is_old_valid: bool
    old_readers: Sequence[Replica]  # those that may still use the old value


def rotate_passwords(context: JobContext, request: PasswordsRequest) -> Sequence[RotatedSecret]:
    """Change the secrets, or continue with that."""
    with _changing(context, request) as (rotation, nodes):
        files, names = nodes.files, request.names
        secrets = find_secrets(files)
        wanted = select_secrets(secrets, names) if names else [one for one in secrets if not one.obstacle]
        for secret in (one for one in secrets if one.obstacle and not names):
            context.observer.note(f"Warning: {secret} is left as it is, because {secret.obstacle}.")
        if files.config.source.failover.mode != "off" and any(one.names(OwnerKind.ADMIN) for one in wanted):
            nodes.warn_of_checks_with_token()
        given = None if request.password_file is None else _read_given(request.password_file, wanted)
        kept = rotation.rotate(wanted, given)
        return [
            RotatedSecret(
                shortest_name(one, secrets), str(one), [*map(files.place, one.files)], one in kept, kept.get(one, ())
            )
            for one in wanted
        ]


def discard_passwords(context: JobContext, request: PasswordsRequest) -> Sequence[str]:
    """End the old values that a rotation has left valid, and return the names of their secrets."""
    with _changing(context, request) as (rotation, nodes):
        secrets = find_secrets(nodes.files)
        found = map(rotation.progress.find, select_secrets(secrets, request.names) if request.names else secrets)
        if changes := [change for change in found if change is not None]:
            rotation.discard(changes)
        return [shortest_name(change.secret, secrets) for change in changes]


@contextlib.contextmanager
def _changing(context: JobContext, request: PasswordsRequest) -> Iterator[tuple[Rotation, RunningNodes]]:
    observer = context.observer
    with context.cluster.change(context.client, observer, require_all=not request.force) as deployment:
        nodes = RunningNodes(deployment, observer, force=request.force)
        try:
            yield Rotation(context, request, nodes), nodes
        except OperationError as error:
            if error.reason is Reason.OTHER and isinstance(error.__cause__, ServerError):  # as in a failover
                raise OperationError(f"{error}. Run the same command again to continue") from error
            raise
        if nodes.missed:
            observer.note(
                f"Warning: {', '.join(sorted(nodes.missed))} still has the old secrets, which it accepts and with "
                "which it cannot log in. Run `kingbus config apply` as soon as it is back."
            )


def _read_given(file: Path, wanted: Sequence[Secret]) -> bytes:
    if len(wanted) > 1:
        names = " or ".join(str(secret.owners[0]) for secret in wanted)
        raise OperationError(
            "that name has several passwords, but --password-file can set only one. To choose it, write the name as "
            f"{names}"
        )
    return read_given_password(file)
