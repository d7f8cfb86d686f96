"""A parcel: a run of the log's entries as one object of the archive. Unpacked, it is a segment of the log again.

::

    head (32 bytes): magic 8s | version u16 | zero u16 | which key, 0 for none u32 | length of `about` u32
                     | length of the entries u64 | crc u32 of what is before
    about:   what the parcel says of itself: JSON, compressed by zstd
    entries: as they lie in a segment, compressed by zstd

With a key each of the two is sealed by AES-256-GCM: a random nonce of 12 bytes stands before it, and it opens only
under the name that it was made for. The state of the log before the first entry stands in `about`, so any parcel can be
understood without those before it.
"""

from __future__ import annotations

import hashlib
import json
import os
import struct
import sys
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.entry import Header, Json, parse_header
from kingbus_node.store.errors import StoreError
from kingbus_node.util.crc import crc32
from kingbus_node.util.text_files import read_text

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_MAGIC: Final = b"KINGBUSP"
_VERSION: Final = 1
_HEAD: Final = struct.Struct("<8sHHIIQI")
HEAD_SIZE: Final = _HEAD.size
_NONCE: Final = 12
_OPTIONS: Final = {int(zstd.CompressionParameter.compression_level): 3, int(zstd.CompressionParameter.checksum_flag): 1}
_KEY_BYTES: Final = 32
_PLAIN: Final = "plain"
_MAX_ABOUT: Final = 64 << 20
MAX_ENTRIES: Final = 256 << 20
"""Bytes of entries, not compressed: one entry may have some 128 MiB."""


class ParcelError(StoreError):
    """An object of the archive that is no parcel, is damaged, or cannot be opened with the keys that are here."""

    @property
    def advised(self) -> str:
        """The text, for the newest object of an archive, without which nothing goes on."""
        return f"{self}. If it is damaged, move it out of the bucket"


class KeysError(ParcelError):
    """Nothing is wrong with the object, as far as one can tell."""

    @property
    def advised(self) -> str:
        """It is to stay."""
        return str(self)


@dataclass(frozen=True, slots=True)
class About:
    """What a parcel says of itself.

    first, last: entries. size: bytes of them, not compressed.
    times: when the cluster had committed up to which entry, Unix milliseconds, rising; not for all of them, where
    nobody was there to note it. snapshot: the state before the first entry, of term `previous_term`. files: the source
    files that were followed by another one in here. cancelled: the transaction that is open at the end never came to
    be. number, offset: how many parcels its part has before it, and their bytes in the store. length: its own there,
    once it is stored.
    """

    first: int
    last: int
    size: int
    previous_term: int
    times: Sequence[tuple[int, int]]
    snapshot: dict[str, Json]
    files: Sequence[FileInfo]
    cancelled: bool = False
    number: int = 0
    offset: int = 0
    length: int = 0

    def up_to(self, last: int) -> About:
        """Without what is behind entry `last`, for a log that went on in another way from there. A transaction that was
        open there never came to be.
        """
        times = [(index, at) for index, at in self.times if index <= last]
        return replace(self, last=last, times=times, cancelled=True)


class Keys:
    """Those of ``archive.encryption.key_file``: the last one seals, all of them open.

    What is not sealed anybody could have made who may write to the bucket: beside keys it is read only if `plain`.
    """

    def __init__(self, keys: Sequence[bytes] = (), *, plain: bool = False) -> None:
        self._plain = plain or not keys
        self._keys = {_number_of(key): AESGCM(key) for key in keys}
        self._newest = _number_of(keys[-1]) if keys else 0

    @classmethod
    def read(cls, path: Path | None) -> Keys:
        """One key a line, as 64 hexadecimal digits; the newest is the last. Raises ParcelError."""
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
                raise ParcelError(
                    f"line {number} of {path} is no key: expected 64 hexadecimal digits (openssl rand -hex 32)"
                )
            keys.append(key)
        if not keys:
            raise ParcelError(
                f"{path} holds no key: expected one a line, as 64 hexadecimal digits (openssl rand -hex 32)"
            )
        return cls(keys, plain=_PLAIN in lines)

    @property
    def newest(self) -> int:
        """The number of the key that seals; 0 for none."""
        return self._newest

    def seal(self, data: bytes, name: str) -> bytes:
        """`data`, to be opened under that name only; as it is without a key."""
        if not self._newest:
            return data
        nonce = os.urandom(_NONCE)
        return nonce + self._keys[self._newest].encrypt(nonce, data, name.encode())

    def open(self, data: bytes, number: int, name: str, part: str) -> bytes:
        """The inverse, for the name ``name/part``. ParcelError."""
        if not number and self._plain:
            return data
        if not number:
            raise KeysError(
                f"{name} is not sealed, so anybody could have written it. Is it from before the archive had keys? "
                f"Then add the line `{_PLAIN}` to archive.encryption.key_file"
            )
        key = self._keys.get(number)
        if key is None:
            unset = "" if self._keys else ", which is not set"
            raise KeysError(f"{name} is sealed with a key that is not in archive.encryption.key_file{unset}")
        try:
            return key.decrypt(data[:_NONCE], data[_NONCE:], f"{name}/{part}".encode())
        except (InvalidTag, ValueError):
            raise ParcelError(f"{name} was changed, or is of another name: its seal does not fit") from None


def _number_of(key: bytes) -> int:
    return int.from_bytes(hashlib.sha256(b"kingbus" + key).digest()[:4], "little") | 1


def name_of(archive: str, first: int) -> str:
    """The parcel's name in the bucket."""
    return f"{archive}/{first:020d}"


def pack(about: About, entries: bytes | bytearray, keys: Keys, name: str) -> bytes:
    """The object."""
    told = asdict(about) | {"files": [[*asdict(one).values()] for one in about.files]}
    del told["length"]
    parts = [
        keys.seal(zstd.compress(data, options=_OPTIONS), f"{name}/{part}")
        for part, data in (("about", json.dumps(told, separators=(",", ":")).encode()), ("entries", entries))
    ]
    head = _HEAD.pack(_MAGIC, _VERSION, 0, keys.newest, len(parts[0]), len(parts[1]), 0)[:-4]
    return b"".join((head, crc32(head).to_bytes(4, "little"), *parts))


@dataclass(frozen=True, slots=True)
class Layout:
    """Where the parts of an object lie, and which key has sealed them."""

    key: int
    about_end: int
    end: int


def layout_of(data: bytes, name: str) -> Layout:
    """By the first `HEAD_SIZE` bytes. ParcelError."""
    if len(data) < HEAD_SIZE or not data.startswith(_MAGIC):
        raise ParcelError(f"{name} is no parcel of binlogs: it is damaged, or somebody else writes there")
    _, version, _, key, about, entries, crc = _HEAD.unpack_from(data)
    if crc32(data[: HEAD_SIZE - 4]) != crc:
        raise ParcelError(f"{name} is damaged: its head does not match its checksum")
    if version != _VERSION:
        raise ParcelError(f"{name} has format version {version}, this release reads version {_VERSION}")
    if about > _MAX_ABOUT or entries > MAX_ENTRIES:
        raise ParcelError(f"{name} says that it has {about + entries} bytes, which no parcel has")
    return Layout(key, HEAD_SIZE + about, HEAD_SIZE + about + entries)


def read_about(data: bytes, layout: Layout, keys: Keys, name: str) -> About:
    """What a parcel says of itself; `data`: it, up to there at least. ParcelError."""
    text = _inflated(keys.open(data[HEAD_SIZE : layout.about_end], layout.key, name, "about"), _MAX_ABOUT, name)
    try:
        told = json.loads(text)
        files = [FileInfo(*one) for one in told.pop("files")]
        times = [(int(index), int(at)) for index, at in told["times"]]
        told = {name: told[name] for name in told.keys() & About.__dataclass_fields__}  # a later release may say more
        return About(**{**told, "files": files, "times": times, "length": layout.end})
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise ParcelError(f"{name} says nothing sensible of itself: {error!r}") from error


def read_entries(data: bytes, about: About, layout: Layout, keys: Keys, name: str) -> bytes:
    """The entries of a whole parcel, as they lay in a segment. Their own checksums are not looked at. ParcelError."""
    if len(data) != layout.end:
        raise ParcelError(f"{name} has {len(data)} bytes, expected {layout.end}")
    entries = _inflated(keys.open(data[layout.about_end :], layout.key, name, "entries"), MAX_ENTRIES, name)
    if len(entries) != about.size:
        raise ParcelError(f"{name} holds {len(entries)} bytes of entries, expected {about.size}")
    return entries


def headers_in(entries: bytes) -> Iterator[Header]:
    """Those of the entries of a parcel."""
    at = 0
    while at < len(entries):
        header = parse_header(entries, at)
        if isinstance(header, str):
            raise ParcelError(f"at byte {at} of the entries: {header}")
        yield header
        at += header.size


def _inflated(data: bytes, limit: int, name: str) -> bytes:
    inflater = zstd.ZstdDecompressor()
    try:
        found = inflater.decompress(data, limit)
    except zstd.ZstdError as error:
        raise ParcelError(f"{name} is damaged: {error}") from error
    if not inflater.eof:
        raise ParcelError(f"{name} is damaged: it does not end, or holds more than {limit} bytes")
    return found
