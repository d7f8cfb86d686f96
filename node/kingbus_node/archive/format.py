"""The format of an archive object: a run of log entries that unpacks into a segment.

::

    header (32 bytes): magic 8s | version u16 | zero u16 | key id u32, 0 for none | length of `about` u32
                       | length of the entries u64 | CRC u32 of the preceding fields
    about:   the object's metadata as JSON, compressed with zstd
    entries: as stored in a segment, compressed with zstd

With a key, each of the two sections is encrypted with AES-256-GCM. It is preceded by a random 12-byte nonce, and is
bound to the object's name. `about` includes the log's state before the first entry, so that every object can be
interpreted without the earlier ones. The objects of backups have the same layout: see `backups`.
"""

import hashlib
import json
import os
import struct
from collections.abc import Iterator, Mapping, Sequence
from compression import zstd
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.entry import Header, Json, parse_header
from kingbus_node.store.errors import StoreError
from kingbus_node.util.crc import crc32
from kingbus_node.util.text_files import read_text

_MAGIC: Final = b"KINGBUSP"
_VERSION: Final = 1
_HEAD: Final = struct.Struct("<8sHHIIQI")
HEAD_SIZE: Final = _HEAD.size
_NONCE: Final = 12
_KEY_BYTES: Final = 32
_PLAIN: Final = "plain"
_MAX_METADATA: Final = 64 << 20
MAX_ENTRIES: Final = 256 << 20  # uncompressed bytes per object; a single entry can have about 128 MiB


class ObjectError(StoreError):
    """An archive object is not in this format, is corrupt, or cannot be decrypted with the configured keys."""

    @property
    def with_advice(self) -> str:
        """The message with advice on what to do. Used for the newest object: archiving stops while it is unreadable."""
        return f"{self}. If it is corrupt, move it out of the bucket"


class KeysError(ObjectError):
    """The encryption keys are missing, or are not those of the object. The object itself may be intact."""

    @property
    def with_advice(self) -> str:
        """The message alone: the object must stay in the bucket."""
        return str(self)


@dataclass(frozen=True, slots=True)
class ObjectMetadata:
    """The metadata of an archive object. The field names are stored, except for `length`."""

    first: int  # index of the first entry
    last: int  # index of the last entry
    size: int  # bytes of entries, uncompressed
    previous_term: int  # the term of the entry before the first
    times: Sequence[tuple[int, int]]  # ascending (index, Unix milliseconds by which it was committed); may have gaps
    snapshot: dict[str, Json]  # the log's state before the first entry
    files: Sequence[FileInfo]  # the binlog files whose successor starts in this object
    cancelled: bool = False  # the transaction that is open at the end was cancelled
    number: int = 0  # how many objects precede it in its part
    offset: int = 0  # their total size in the store
    length: int = 0  # its own size in the store, once it is uploaded

    def up_to(self, last: int) -> ObjectMetadata:
        """Return a copy that ends at entry `last`, as where a log diverged. A transaction open there is cancelled."""
        times = [(index, at) for index, at in self.times if index <= last]
        return replace(self, last=last, times=times, cancelled=True)


_STORED: Final = tuple(field.name for field in fields(ObjectMetadata) if field.name != "length")


class Keys:
    """The keys from ``archive.encryption.key_file``. The last one encrypts, and all of them decrypt. With keys, an
    unencrypted object is accepted only if `plain`, because anyone who can write to the bucket could forge one.
    """

    def __init__(self, keys: Sequence[bytes] = (), *, plain: bool = False) -> None:
        self._plain = plain or not keys
        self._keys = {_key_id(key): AESGCM(key) for key in keys}
        self.newest = _key_id(keys[-1]) if keys else 0  # the id of the key that encrypts; 0 if there is none

    @classmethod
    def read(cls, path: Path | None) -> Keys:
        """Read a key file: one key per line as 64 hexadecimal digits, the newest last. Raises ObjectError."""
        if path is None:
            return cls()
        try:
            lines = [line.strip() for line in read_text(path).splitlines()]
        except OSError as error:
            raise KeysError(f"archive.encryption.key_file {path} cannot be read: {error.strerror}") from error
        keys = []
        for number, text in enumerate(lines, 1):
            if text in ("", _PLAIN) or text.startswith("#"):
                continue
            try:
                key = bytes.fromhex(text)
            except ValueError:
                key = b""
            if len(key) != _KEY_BYTES:
                raise ObjectError(
                    f"line {number} of {path} is not a key: expected 64 hexadecimal digits (openssl rand -hex 32)"
                )
            keys.append(key)
        if not keys:
            raise ObjectError(
                f"{path} contains no key: expected one per line, as 64 hexadecimal digits (openssl rand -hex 32)"
            )
        return cls(keys, plain=_PLAIN in lines)

    def encrypt(self, data: bytes, name: str) -> bytes:
        """Encrypt `data` and bind it to `name`. Without a key, return it unchanged."""
        if not self.newest:
            return data
        nonce = os.urandom(_NONCE)
        return nonce + self._keys[self.newest].encrypt(nonce, data, name.encode())

    def decrypt(self, data: bytes, key_id: int, name: str, part: str) -> bytes:
        """Decrypt data that is bound to ``name/part``, with the key whose id is `key_id`. Raises ObjectError."""
        if not key_id and self._plain:
            return data
        if not key_id:
            raise KeysError(
                f"{name} is not encrypted, so it cannot be authenticated. If it was written before encryption was "
                f"enabled, add the line `{_PLAIN}` to archive.encryption.key_file"
            )
        key = self._keys.get(key_id)
        if key is None:
            unset = "" if self._keys else ", which is not set"
            raise KeysError(
                f"{name} is encrypted with a key that is not in archive.encryption.key_file{unset}. Add the key with "
                "which it was written to that file"
            )
        try:
            return key.decrypt(data[:_NONCE], data[_NONCE:], f"{name}/{part}".encode())
        except InvalidTag, ValueError:
            raise ObjectError(f"cannot decrypt {name}: it was modified or renamed") from None


def _key_id(key: bytes) -> int:
    return int.from_bytes(hashlib.sha256(b"kingbus" + key).digest()[:4], "little") | 1


def object_name(archive: str, first: int) -> str:
    return f"{archive}/{first:020d}"


def pack(obj: ObjectMetadata, entries: bytes | bytearray, keys: Keys, name: str) -> bytes:
    about = {key: getattr(obj, key) for key in _STORED} | {"files": [file.to_row() for file in obj.files]}
    return pack_sections(about, entries, keys, name)


def pack_sections(
    about: Mapping[str, object], body: bytes | bytearray | memoryview, keys: Keys, name: str, level: int = 3
) -> bytes:
    """Compress and encrypt the two sections of an object, and put the header before them."""
    options = {int(zstd.CompressionParameter.compression_level): level, int(zstd.CompressionParameter.checksum_flag): 1}
    parts = [
        keys.encrypt(zstd.compress(data, options=options), f"{name}/{part}")
        for part, data in (("about", json.dumps(about, separators=(",", ":")).encode()), ("entries", body))
    ]
    head = _HEAD.pack(_MAGIC, _VERSION, 0, keys.newest, len(parts[0]), len(parts[1]), 0)[:-4]
    return b"".join((head, crc32(head).to_bytes(4, "little"), *parts))


@dataclass(frozen=True, slots=True)
class Layout:
    """The end offsets of an object's sections, and the id of the key that encrypted them."""

    key: int
    metadata_end: int
    end: int


def parse_layout(data: bytes, name: str) -> Layout:
    """Parse an object's header, its first `HEAD_SIZE` bytes. Raises ObjectError."""
    if len(data) < HEAD_SIZE or not data.startswith(_MAGIC):
        raise ObjectError(f"{name} is not a Kingbus archive object: it is corrupt, or another program wrote it")
    _, version, _, key, metadata, entries, crc = _HEAD.unpack_from(data)
    if crc32(data[: HEAD_SIZE - 4]) != crc:
        raise ObjectError(f"{name} is corrupt: its header does not match its checksum")
    if version != _VERSION:
        raise ObjectError(f"{name} has format version {version}, this release reads version {_VERSION}")
    if metadata > _MAX_METADATA or entries > MAX_ENTRIES:
        raise ObjectError(f"{name} declares {metadata + entries} bytes, which is more than an archive object can have")
    return Layout(key, HEAD_SIZE + metadata, HEAD_SIZE + metadata + entries)


def read_about(data: bytes, layout: Layout, keys: Keys, name: str) -> bytes:
    """Return an object's first section, which is JSON. `data` must reach at least to its end. Raises ObjectError."""
    compressed = keys.decrypt(data[HEAD_SIZE : layout.metadata_end], layout.key, name, "about")
    return _decompress(compressed, _MAX_METADATA, name)


def read_body(data: bytes, layout: Layout, keys: Keys, name: str, limit: int) -> bytes:
    """Return a whole object's second section, which may have up to `limit` bytes. Raises ObjectError."""
    if len(data) != layout.end:
        raise ObjectError(f"{name} has {len(data)} bytes, expected {layout.end}")
    return _decompress(keys.decrypt(data[layout.metadata_end :], layout.key, name, "entries"), limit, name)


def read_metadata(data: bytes, layout: Layout, keys: Keys, name: str) -> ObjectMetadata:
    """Parse an object's metadata. `data` must reach at least to its end. Raises ObjectError."""
    text = read_about(data, layout, keys, name)
    try:
        about = {key: value for key, value in json.loads(text).items() if key in _STORED}
        about["times"] = [(int(index), int(at)) for index, at in about["times"]]
        about["files"] = [FileInfo(*row) for row in about["files"]]
        return ObjectMetadata(**about, length=layout.end)
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise ObjectError(f"{name} has invalid metadata: {error!r}") from error


def read_entries(data: bytes, obj: ObjectMetadata, layout: Layout, keys: Keys, name: str) -> bytes:
    """Return a whole object's entries in segment format, without verifying their checksums. Raises ObjectError."""
    entries = read_body(data, layout, keys, name, MAX_ENTRIES)
    if len(entries) != obj.size:
        raise ObjectError(f"{name} holds {len(entries)} bytes of entries, expected {obj.size}")
    return entries


def headers_in(entries: bytes) -> Iterator[tuple[int, Header]]:
    """Yield the offset and the header of each entry. Raises ObjectError."""
    at = 0
    while at < len(entries):
        header = parse_header(entries, at)
        if isinstance(header, str):
            raise ObjectError(f"at byte {at} of the entries: {header}")
        yield at, header
        at += header.size


def _decompress(data: bytes, limit: int, name: str) -> bytes:
    decompressor = zstd.ZstdDecompressor()
    try:
        found = decompressor.decompress(data, limit)
    except zstd.ZstdError as error:
        raise ObjectError(f"{name} is corrupt: {error}") from error
    if not decompressor.eof:
        raise ObjectError(f"{name} is corrupt: it is truncated, or expands to more than {limit} bytes")
    return found
