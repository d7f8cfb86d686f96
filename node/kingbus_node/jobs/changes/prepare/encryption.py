"""Keeps what the source encrypts from being stored in the clear, on the nodes or in the archive."""

import secrets
from pathlib import Path
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.encryption import encrypts_binlog, find_encrypted
from kingbus_node.jobs.cluster_files.files import ClusterFiles, Document

_KEY: Final = "archive.key"


def plan_encryption(files: ClusterFiles, source: DbaSession, *, is_new: bool, has_encrypted_volumes: bool) -> None:
    """Record the user's word about the volumes, and give a new cluster an archive key if its source encrypts anything.

    Raises OperationError and ServerError.
    """
    if has_encrypted_volumes:
        files.change_configuration(lambda document: _section(document, "storage").update(encrypted_volume=True))
    if not is_new:  # its archive may have begun without a key, and its status names what is missing
        return
    if encrypts_binlog(source) and not has_encrypted_volumes:
        raise OperationError(
            f"{source.address} encrypts its binlog, and the nodes would store it unencrypted. Nothing was changed",
            Reason.SETTINGS,
            advice="Put the nodes' data directories on encrypted volumes, and add --encrypted-volumes",
        )
    if encrypted := find_encrypted(source):
        files.change_configuration(lambda document: _section(document, "archive").update(encryption={"key_file": _KEY}))
        files.add(Path(_KEY), f"{secrets.token_hex(32)}\n".encode())
        source.observer.note_once(
            f"{source.address} encrypts {encrypted}, so an archive is encrypted with the key in {files.home / _KEY}. "
            "Keep a copy of that file elsewhere: without it, the archive and its backups are lost."
        )


def _section(document: Document, name: str) -> Document:
    section: Document = document.get(name) or {}
    document[name] = section
    return section
