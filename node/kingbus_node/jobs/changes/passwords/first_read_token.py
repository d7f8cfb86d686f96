"""Gives a running cluster its first read-only token. No client has an old one, so that takes only one step."""

import secrets
from pathlib import Path

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.changes.passwords.nodes import RunningNodes
from kingbus_node.util.read_token import READ_TOKEN
from kingbus_node.util.rotating import companions


def add_read_token(nodes: RunningNodes, observer: Observer, chosen_token: bytes | None) -> Path:
    """Store a token, put it into effect, and return its file. Raises OperationError, and what `nodes` raises."""
    files = nodes.files
    admin = files.config.admin
    if admin.token_file is None:
        raise OperationError(
            "the nodes have no admin token, so a read-only token would restrict nobody",
            Reason.CONFIGURATION,
            advice="Set admin.token_file first",
        )
    observer.step("Give the nodes a read-only token")
    path = admin.read_token_file
    if path is None:
        path = Path(READ_TOKEN)
        files.change_configuration(lambda document: document.setdefault("admin", {}).update(read_token_file=READ_TOKEN))
    for companion in companions(path):  # a token that was withdrawn during its rotation must not become valid again
        files.delete(companion)
    files.set(path, chosen_token or secrets.token_urlsafe(24).encode())
    nodes.apply()
    if not observer.dry_run:
        nodes.check_token(path)
    return path
