"""The jobs ``kingbus passwords rotate`` and ``discard``.

They raise OperationError, AdminError, ConfigError and OSError.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus_node.api.replicas import Replica
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.jobs.changes.given_password import read_given_password
from kingbus_node.jobs.changes.passwords.first_read_token import add_read_token
from kingbus_node.jobs.changes.passwords.inventory import (
    READ_TOKEN_OWNER,
    OwnerKind,
    Secret,
    find_secrets,
    select_secrets,
    shortest_name,
)
from kingbus_node.jobs.changes.passwords.nodes import RunningNodes
from kingbus_node.jobs.changes.passwords.rotation import PasswordsRequest, Rotation
from kingbus_node.jobs.cluster_files.files import ClusterFiles, Place
from kingbus_node.jobs.context import JobContext
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_READ_TOKEN_NAMES: Final = frozenset((READ_TOKEN_OWNER.name, str(READ_TOKEN_OWNER)))


@dataclass(frozen=True, slots=True)
class RotatedSecret:
    name: str  # as on the command line
    description: str
    places: Sequence[Place]
    is_old_valid: bool
    old_readers: Sequence[Replica]  # those that may still use the old value
    is_new: bool = False  # the cluster had none before


@dataclass(frozen=True, slots=True)
class RotationResult:
    rotated: Sequence[RotatedSecret]
    is_complete: bool = True  # False if ``--all`` has left a secret for the user to change


def rotate_passwords(context: JobContext, request: PasswordsRequest) -> RotationResult:
    """Change the secrets, or continue with that."""
    with _changing(context, request) as (rotation, nodes):
        files = nodes.files
        secrets = find_secrets(files)
        if _READ_TOKEN_NAMES.intersection(request.names) and files.find_read_token() is None:
            return RotationResult([_add_read_token(context, request, nodes)])
        changeable = [secret for secret in secrets if not secret.obstacle]
        wanted = select_secrets(secrets, request.names) if request.names else changeable
        obstacles = {} if request.names else {secret: secret.obstacle for secret in secrets if secret.obstacle}
        for secret, obstacle in obstacles.items():
            context.observer.note(f"Not changing {secret}, because {obstacle}.")
        given = None
        if request.password_file is not None:
            given = _read_given(request.password_file, wanted)
            if wanted[0].names(OwnerKind.ADMIN):
                _refuse_other_token(files, given, wanted)
        kept = rotation.rotate(wanted, given)
        rotated = [
            RotatedSecret(
                name=shortest_name(secret, secrets),
                description=str(secret),
                places=[files.place(file) for file in secret.files],
                is_old_valid=secret in kept,
                old_readers=kept.get(secret, ()),
            )
            for secret in wanted
        ]
        # The operator's token is not for this command to change.
        return RotationResult(rotated, all(obstacle.code == Reason.UNSUPPORTED for obstacle in obstacles.values()))


def _add_read_token(context: JobContext, request: PasswordsRequest, nodes: RunningNodes) -> RotatedSecret:
    """Create the cluster's first read-only token, which must be the only secret that the request names."""
    if not _READ_TOKEN_NAMES.issuperset(request.names):
        raise OperationError(
            "the cluster has no read-only token yet",
            Reason.CONFIGURATION,
            advice=Message("First create it with ", suggest("passwords rotate", "read-token")),
        )
    given = None
    if request.password_file is not None:
        given = read_given_password(request.password_file)
        _refuse_other_token(nodes.files, given, ())
    place = nodes.files.place(add_read_token(nodes, context.observer, given))
    return RotatedSecret(
        READ_TOKEN_OWNER.name, READ_TOKEN_OWNER.describe(), [place], is_old_valid=False, old_readers=(), is_new=True
    )


def _refuse_other_token(files: ClusterFiles, given: bytes, changing: Sequence[Secret]) -> None:
    """Keep the two tokens different: whoever has the read-only one could otherwise run commands."""
    for secret in find_secrets(files):
        is_other_token = secret.names(OwnerKind.ADMIN) and secret not in changing
        if is_other_token and secret.decode(files.read(secret.files[0]) or b"") == given:
            raise OperationError(
                f"the --password-file has {secret}", Reason.REQUEST, advice="Put a different token into it"
            )


def discard_passwords(context: JobContext, request: PasswordsRequest) -> Sequence[str]:
    """End the old values that a rotation has left valid, and return the names of their secrets."""
    with _changing(context, request) as (rotation, nodes):
        secrets = find_secrets(nodes.files)
        wanted = select_secrets(secrets, request.names) if request.names else secrets
        found = [rotation.progress.find(secret) for secret in wanted]
        if changes := [change for change in found if change is not None]:
            rotation.discard(changes)
        return [shortest_name(change.secret, secrets) for change in changes]


@contextlib.contextmanager
def _changing(context: JobContext, request: PasswordsRequest) -> Iterator[tuple[Rotation, RunningNodes]]:
    """Lock the cluster's settings for a change of secrets. Afterwards, warn of the hosts that ``--force`` left out."""
    observer = context.observer
    with context.cluster.change(context.client, observer, require_all=not request.force) as deployment:
        nodes = RunningNodes(deployment, observer, force=request.force)
        try:
            yield Rotation(context, request, nodes), nodes
        except OperationError as error:
            # A server has failed in the middle of the change, as in a failover. Such an error has no advice yet.
            if error.reason is Reason.STATEMENT and isinstance(error.__cause__, ServerError):
                raise OperationError(
                    Message(error), Reason.STATEMENT, advice="Run the same command again to continue"
                ) from error
            raise
        if nodes.missed:
            observer.note(
                Message(
                    f"Warning: {', '.join(sorted(nodes.missed))} still has the old secrets, which it accepts and with "
                    "which it cannot log in. Run ",
                    suggest("config apply"),
                    " as soon as it is back.",
                )
            )


def _read_given(file: Path, wanted: Sequence[Secret]) -> bytes:
    """Return the password in ``--password-file``. Refuse if the name on the command line selects several secrets."""
    if len(wanted) > 1:
        names = " or ".join(str(secret.owners[0]) for secret in wanted)
        raise OperationError(
            "that name has several passwords, but --password-file can set only one",
            Reason.REQUEST,
            advice=f"To choose it, write the name as {names}",
        )
    return read_given_password(file)
