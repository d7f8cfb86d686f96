"""The ``identity`` file, which holds the incarnation and cluster id of a data directory: see ``raft.incarnation``.

``KINGBUSI`` | version u32 (2) | CRC-32 u32 of the rest | incarnation u64 | state u8 (1: admitted, 2: outdated) |
cluster id as length u16 and UTF-8 (not in version 1) | bootstrap ``Configuration``; all little-endian. The file is
replaced atomically, and is durable before any peer learns of the change.
"""

import logging
import secrets
import struct
from pathlib import Path

from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.errors import ProtocolError
from kingbus_node.raft.storage import Identity
from kingbus_node.store.durable import write_atomically
from kingbus_node.store.errors import CorruptLogError, FormatVersionError
from kingbus_node.store.install import IDENTITY_NAME
from kingbus_node.util.crc import crc32

logger = logging.getLogger(__name__)

_MAGIC = b"KINGBUSI"
_VERSION = 2
_FIXED = struct.Struct("<8sIIQB")
_LENGTH = struct.Struct("<H")
_CRC_START = 16
_OUTDATED = 2


def load_identity(directory: Path, *, holds_log: bool) -> Identity:
    """Load the identity, or create and save a new one. Raises CorruptLogError, FormatVersionError or OSError.

    A log without the file is treated as an old copy: its cluster id and this node's promises are lost.
    """
    path = directory / IDENTITY_NAME
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        if holds_log:
            logger.warning("%s is missing: treating this data directory as an old copy, with a new incarnation", path)
        identity = Identity(new_incarnation(), outdated=holds_log)
        save_identity(directory, identity)
        return identity
    if len(data) < _FIXED.size or not data.startswith(_MAGIC):
        raise CorruptLogError(path, 0, "it is not an identity file")
    _, version, crc, incarnation, state = _FIXED.unpack_from(data)
    if not 1 <= version <= _VERSION:
        raise FormatVersionError(f"{path} has format version {version}, this release reads up to version {_VERSION}")
    if crc32(data[_CRC_START:]) != crc:
        raise CorruptLogError(path, 0, "it does not match its checksum")
    try:
        at = _FIXED.size
        cluster = ""
        if version > 1:
            (length,) = _LENGTH.unpack_from(data, at)
            at += _LENGTH.size + length
            cluster = data[at - length : at].decode()
        initial = Configuration.decode(data[at:])
    except (ProtocolError, struct.error, UnicodeDecodeError) as error:
        raise CorruptLogError(path, _FIXED.size, str(error)) from error
    return Identity(incarnation, state == 1, initial, cluster, state == _OUTDATED)


def save_identity(directory: Path, identity: Identity) -> None:
    """Save the identity. Durable on return. Raises OSError."""
    cluster = identity.cluster.encode()
    state = _OUTDATED if identity.outdated else identity.admitted
    rest = struct.pack("<QB", identity.incarnation, state) + _LENGTH.pack(len(cluster)) + cluster
    rest += identity.initial_members.encode()
    head = struct.pack("<8sII", _MAGIC, _VERSION, crc32(rest))
    write_atomically(directory / IDENTITY_NAME, head + rest)


def new_incarnation() -> int:
    """Return a random incarnation. It is never 0, which means "unknown" in a configuration."""
    return secrets.randbits(63) | 1
