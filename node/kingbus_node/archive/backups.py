"""Backups in the archive: a dump or the output of a backup tool, stored in objects of the archive's `format`.

::

    backup-parts/ID.00000000 ...                the output, cut into parts
    backup-parts/ID.fingerprints.00000000 ...   the fingerprints of a dump, cut likewise
    backup-parts/ID.outline.00000000 ...        the outline of a dump of several parts, cut likewise
    backups/ID                                  the manifest, written last: a backup exists once it does
    backups/verification.ID                     the result of one ``backup verify``, under an id of its own

The manifest gives the number of parts, and each part repeats its own name, to which encryption binds it too. So a part
that is missing, out of order or from another backup is noticed. No name is a 20-digit number, and neither directory is
named like an archive, so releases without backups ignore them. Releases without fingerprints or outlines do not count
those as parts, but delete them with their backup.
"""

import json
import math
import re
import secrets
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import MISSING, asdict, dataclass, fields
from datetime import UTC, datetime
from enum import StrEnum
from functools import partial
from typing import Any, Final, NamedTuple

from kingbus_node.archive.bucket import PAGE, Bucket, BucketError, ColdObjectError, NoObjectError
from kingbus_node.archive.cold import find_cold
from kingbus_node.archive.format import Keys, ObjectError, pack_sections, parse_layout, read_about, read_body
from kingbus_node.archive.patient_bucket import in_parallel
from kingbus_node.archive.positions import Anchor
from kingbus_node.archive.verification_records import VerificationOutcome, VerificationRecord
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.fingerprints.model import Fingerprints
from kingbus_node.dbserver.fingerprints.stored import decode_fingerprints, encode_fingerprints
from kingbus_node.store.behaviour import ServerSetup
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.typed_json import decode, encode

PART_BYTES: Final = 4 << 20  # of the tool's output in a part, at most; a clone's part ends with its packet
_MAX_OBJECT: Final = 16 << 20  # the most that is read of an object, and that it may expand to
_TRANSFERS: Final = 4  # parts in flight; each takes up to four times its size in memory
_NEAR_RECORDS: Final = 5
_SAMPLED_PARTS: Final = 8
_ZSTD_LEVEL: Final = 1  # at level 3, compression takes over half of the CPU time of `backup create`
_MANIFESTS: Final = "backups"
_PARTS: Final = "backup-parts"
_FINGERPRINTS: Final = ".fingerprints"  # follows the id
_OUTLINE: Final = ".outline"  # likewise
_VERIFICATION: Final = "verification."  # precedes the id
_ID: Final = re.compile(r"\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{6}", re.ASCII)
_BY_POSITION: Final = "dump_by_position"
"""The stored kind of a dump with a `Backup.position`. Older releases, which would go by its GTIDs, refuse it."""


class BackupKind(StrEnum):
    DUMP = "dump"  # SQL that the server's own client can load
    COMMAND = "command"  # the output of any tool
    CLONE = "clone"  # what a donor of MySQL's clone plugin sent. Older releases neither load nor count it


@dataclass(frozen=True, slots=True)
class Backup:
    """The manifest of a backup. The field names are stored, and are those of ``backup list -o json``."""

    id: str
    kind: BackupKind
    flavor: Flavor
    server: str  # HOST:PORT
    server_version: str
    gtids_before: str  # the backup has at least these; on MariaDB, a position
    gtids_after: str  # and at most these. For a dump, both are exactly the GTIDs of its snapshot
    started: float  # Unix seconds; for a dump, when it had its snapshot
    finished: float
    archive: str  # the name of the archive at that time
    history: int  # `Metadata.reset_file` at that time: GTIDs can recur after a reset of the log
    parts: int
    bytes: int  # of the tool's output
    stored_bytes: int
    position: str = ""  # FILE:POSITION of a dump whose GTIDs do not say what it has
    file_created: int = 0  # see `Anchor.created`
    fingerprint_parts: int = 0
    binlog_filters: str = ""  # of the server, if it was the source: "binlog_ignore_db=stats"
    # For a backup with GTIDs that the archive lacked, and that may yet be given to other transactions:
    ahead_from: int = 0  # the first log entry that was not archived; 0 for other backups
    server_name: str = ""  # see `ServerIdentity.name`
    server_clock: float = 0.0  # by which the server had `gtids_after`, in its own Unix seconds
    outline_parts: int = 0  # if there are any, each of the `parts` but the last has `PART_BYTES`

    @property
    def has_fingerprints(self) -> bool:
        return self.fingerprint_parts > 0

    @property
    def objects(self) -> int:
        """The number of its parts of all kinds."""
        return self.parts + self.fingerprint_parts + self.outline_parts

    @property
    def anchor(self) -> Anchor | None:
        position = FilePosition.match(self.position)
        return None if position is None else Anchor(position, self.file_created)

    @property
    def at_least(self) -> ExecutedSet:
        return executed_from_json(self.flavor, self.gtids_before)

    @property
    def at_most(self) -> ExecutedSet:
        return executed_from_json(self.flavor, self.gtids_after)


class Written(NamedTuple):
    """The totals of the parts of one backup."""

    parts: int
    bytes: int
    stored_bytes: int


class StoredParts(NamedTuple):
    """The parts of all kinds that the bucket lists under one id."""

    number: int
    modified: float  # when the newest was written, in Unix seconds


def new_backup_id(started: float) -> str:
    """Return a unique id. Ids sort by time."""
    return f"{datetime.fromtimestamp(started, UTC):%Y%m%dT%H%M%S.%f}"[:-3] + f"Z-{secrets.token_hex(3)}"


def is_backup_id(text: str) -> bool:
    return _ID.fullmatch(text) is not None


class BackupStore:
    """The backups at ``archive.url``. Thread-safe. Methods raise BucketError, ObjectError and OSError."""

    def __init__(self, bucket: Bucket, keys: Keys) -> None:
        self._bucket = bucket
        self._keys = keys

    def ids(self) -> list[str]:
        """Return the ids of the backups that have a manifest, oldest first."""
        return sorted(name for name, _ in self._bucket.names(_MANIFESTS) if is_backup_id(name))

    def manifest_names(self) -> list[str]:
        return [*map(manifest_name, self.ids())]

    def get(self, backup_id: str) -> Backup:
        """Read a manifest. Raises NoObjectError if there is no such backup."""
        missing = NoObjectError(
            f"there is no backup {backup_id} in {self._bucket.url}", advice=Message("see ", suggest("backup list"))
        )
        if not is_backup_id(backup_id):
            raise missing
        name = manifest_name(backup_id)
        try:
            about, _ = self.download(name)
        except NoObjectError:
            raise missing from None
        try:
            known = _known_fields(Backup, about)
            kind = BackupKind.DUMP if about["kind"] == _BY_POSITION else BackupKind(str(about["kind"]))
            known |= {"kind": kind, "flavor": Flavor(str(about["flavor"]))}
            return Backup(**known)
        except (KeyError, ValueError) as error:
            raise ObjectError(f"{name} has invalid metadata: {error!r}") from error

    def read(self, backup: Backup) -> Iterator[bytes]:
        """Yield the tool's output in order, each part after it was checked. The backup is whole only if the iterator
        ends without an error.
        """
        total = 0
        for data in self._read_parts(backup, "", range(backup.parts)):
            total += len(data)
            yield data
        if total != backup.bytes:
            raise ObjectError(f"backup {backup.id} has {total} bytes, expected {backup.bytes}")

    def read_first(self, backup: Backup) -> bytes:
        return b"".join(self._read_parts(backup, "", [0]))

    def read_ranges(self, backup: Backup, ranges: Iterable[range]) -> Iterator[tuple[int, bytes]]:
        """Yield the parts that have these byte ranges of a dump with an outline, in order, each with its offset."""
        numbers = _parts_with(ranges)
        for number, data in zip(numbers, self._read_parts(backup, "", numbers), strict=True):
            offset = number * PART_BYTES
            if len(data) != min(PART_BYTES, backup.bytes - offset):
                raise ObjectError(f"part {number} of backup {backup.id} has the wrong size, {len(data)} bytes")
            yield offset, data

    def read_outline(self, backup: Backup) -> Iterator[bytes]:
        return self._read_parts(backup, _OUTLINE, range(backup.outline_parts))

    def write_outline(self, backup_id: str, chunks: Iterable[bytes]) -> Written:
        return self.write_parts(backup_id + _OUTLINE, chunks)

    def write_parts(self, backup_id: str, chunks: Iterable[bytes | memoryview]) -> Written:
        """Store each chunk, of about `PART_BYTES`, as a part. The next chunks are read meanwhile."""

        def upload(number: int, chunk: bytes | memoryview) -> tuple[int, int]:
            return len(chunk), self.upload(_part_name(backup_id, number), {}, chunk)

        written = Written(0, 0, 0)
        for size, stored in self._in_parallel(partial(upload, *item) for item in enumerate(chunks)):
            written = Written(written.parts + 1, written.bytes + size, written.stored_bytes + stored)
        return written

    def read_fingerprints(self, backup: Backup) -> Fingerprints | None:
        """Return the fingerprints of a dump's snapshot; None if it has none, or has them in a later format."""
        if not backup.has_fingerprints:
            return None
        parts = self._read_parts(backup, _FINGERPRINTS, range(backup.fingerprint_parts))
        try:
            return decode_fingerprints(b"".join(parts))
        except ValueError as error:
            raise ObjectError(f"backup {backup.id} has invalid fingerprints: {error}") from error

    def write_fingerprints(self, backup_id: str, fingerprints: Fingerprints) -> Written:
        data = encode_fingerprints(fingerprints)
        chunks = (data[at : at + PART_BYTES] for at in range(0, len(data), PART_BYTES))
        return self.write_parts(backup_id + _FINGERPRINTS, chunks)

    def commit(self, backup: Backup, setup: ServerSetup | None = None) -> None:
        """Write the manifest, if the bucket has all the parts. Its body is the `setup` of the backup's server."""
        found = backup.objects - self.missing_parts(backup)
        if found != backup.objects:
            raise BucketError(f"{self._bucket.url} has {found} of the {backup.objects} parts that were uploaded")
        kind = _BY_POSITION if backup.position else backup.kind
        body = b"" if setup is None else json.dumps(encode(setup)).encode()
        self.upload(manifest_name(backup.id), {**asdict(backup), "kind": kind}, body)

    def read_setup(self, backup_id: str) -> ServerSetup | None:
        """Return the setup of a backup's server, or None if it has none. Also raises NoObjectError."""
        name = manifest_name(backup_id)
        _, body = self.download(name)
        try:
            return decode(ServerSetup, json.loads(body)) if body else None
        except (TypeError, ValueError) as error:
            raise ObjectError(f"{name} has an invalid body: {error!r}") from error

    def missing_parts(self, backup: Backup, tick: Callable[[], None] = lambda: None, *, quick: bool = False) -> int:
        """Return how many parts of a backup the bucket lacks. That takes a request and a `tick` for every `PAGE` of
        them. A `quick` check looks only at the first and the last page, where expiry or an unfinished copy shows.
        """
        kinds = (("", backup.parts), (_FINGERPRINTS, backup.fingerprint_parts), (_OUTLINE, backup.outline_parts))

        def name(number: int) -> str:
            for suffix, count in kinds:
                if number < count:
                    return _part_name(backup.id + suffix, number)
                number -= count
            raise IndexError(number)

        starts = range(0, backup.objects, PAGE)
        missing = 0
        for start in {*starts[:1], *starts[-1:]} if quick else starts:
            tick()
            names = [*map(name, range(start, min(start + PAGE, backup.objects)))]
            missing += len(names) - self._bucket.count(names)
        return missing

    def seems_cold(self, backup: Backup, tick: Callable[[], None] = lambda: None) -> bool:
        """Return whether any of a few evenly spread parts is in cold storage."""
        step = max(1, math.ceil(backup.parts / _SAMPLED_PARTS))
        sample = [_part_name(backup.id, number) for number in range(0, backup.parts, step)]
        return bool(find_cold(self._bucket, [*sample, *part_names(backup, ranges=())], tick))

    def stored_parts(self, prefix: str = "") -> dict[str, StoredParts]:
        """List the parts by backup id, with those of unfinished backups."""
        found: dict[str, StoredParts] = {}
        for name, modified in self._bucket.names(_PARTS, prefix):
            if is_backup_id(backup_id := name.rpartition(".")[0].removesuffix(_FINGERPRINTS).removesuffix(_OUTLINE)):
                known = found.get(backup_id, StoredParts(0, modified))
                found[backup_id] = StoredParts(known.number + 1, max(known.modified, modified))
        return found

    def delete(self, backup_id: str) -> None:
        """Delete a backup, finished or not. The manifest goes first, so that no half-deleted backup counts."""
        self._bucket.remove(manifest_name(backup_id))
        self._bucket.remove_all(self.listed_parts(backup_id))

    def listed_parts(self, backup_id: str) -> list[str]:
        """Return the names of a backup's parts without reading its manifest."""
        return [f"{_PARTS}/{name}" for name, _ in self._bucket.names(_PARTS, f"{backup_id}.")]

    def add_verification(self, record: VerificationRecord) -> None:
        self.upload(f"{_MANIFESTS}/{_VERIFICATION}{record.id}", asdict(record), b"")

    def verification_ids(self) -> list[str]:
        """Return the ids of the records of ``backup verify``, oldest first."""
        names = (name.removeprefix(_VERIFICATION) for name, _ in self._bucket.names(_MANIFESTS, _VERIFICATION))
        return sorted(filter(is_backup_id, names))

    def verification(self, record_id: str) -> VerificationRecord | None:
        """Read a record of ``backup verify``. Return None if it is gone or unreadable, which must stop no restore."""
        try:
            known = _known_fields(VerificationRecord, self.download(f"{_MANIFESTS}/{_VERIFICATION}{record_id}")[0])
            known["outcome"] = VerificationOutcome(known["outcome"])
            return VerificationRecord(**known)
        except NoObjectError, ColdObjectError, ObjectError, KeyError, ValueError:
            return None

    def verifications(self, near: Iterable[str] | None = None) -> list[VerificationRecord]:
        """Return the readable records of ``backup verify``, oldest first. A record's name does not tell its backup, so
        for the backups `near`, this reads the first records that follow each, and the newest.
        """
        ids = self.verification_ids()
        if near is not None:
            later = (ids[bisect_left(ids, backup_id) :] for backup_id in near)
            ids = sorted({key for keys in later for key in (*keys[:_NEAR_RECORDS], *keys[-_NEAR_RECORDS:])})
        return [*filter(None, self._in_parallel(partial(self.verification, key) for key in ids))]

    def delete_verification(self, record_id: str) -> None:
        self._bucket.remove(f"{_MANIFESTS}/{_VERIFICATION}{record_id}")

    def _in_parallel[T](self, requests: Iterable[Callable[[], T]]) -> Iterator[T]:
        return in_parallel(self._bucket, requests, _TRANSFERS)

    def _read_parts(self, backup: Backup, suffix: str, numbers: Iterable[int]) -> Iterator[bytes]:
        names = (_part_name(backup.id + suffix, number) for number in numbers)
        try:
            for _, data in self._in_parallel(partial(self.download, name) for name in names):
                yield data
        except NoObjectError as error:
            raise ObjectError(f"backup {backup.id} is incomplete", cause=error) from error

    def upload(self, name: str, about: dict[str, object], body: bytes | memoryview) -> int:
        """Store one object, and return its stored size."""
        data = pack_sections({**about, "name": name}, body, self._keys, name, _ZSTD_LEVEL)
        # "It exists" can be the answer to a retry, whose bytes differ by their nonces.
        if not self._bucket.create(name, data) and self.download(name)[1] != body:
            raise ObjectError(f"{self._bucket.url} already has another object {name}")
        return len(data)

    def download(self, name: str) -> tuple[dict[str, object], bytes]:
        """Return the two sections of one object. Also raises NoObjectError."""
        data = self._bucket.read(name, _MAX_OBJECT)
        layout = parse_layout(data, name)
        body = read_body(data, layout, self._keys, name, _MAX_OBJECT)
        try:
            about = json.loads(read_about(data, layout, self._keys, name))
        except (ValueError, RecursionError) as error:
            raise ObjectError(f"{name} has invalid metadata: {error!r}") from error
        if not isinstance(about, dict) or about.get("name") != name:
            raise ObjectError(f"{name} was written under another name")
        return about, body


def manifest_name(backup_id: str) -> str:
    return f"{_MANIFESTS}/{backup_id}"


def part_names(backup: Backup, ranges: Iterable[range] | None = None) -> Iterator[str]:
    """Yield the names of a backup's parts of all kinds. `ranges` limits those of the output, as for `read_ranges`."""
    for number in range(backup.parts) if ranges is None else _parts_with(ranges):
        yield _part_name(backup.id, number)
    for suffix, count in ((_FINGERPRINTS, backup.fingerprint_parts), (_OUTLINE, backup.outline_parts)):
        for number in range(count):
            yield _part_name(backup.id + suffix, number)


def _parts_with(ranges: Iterable[range]) -> list[int]:
    return sorted({n for span in ranges for n in range(span[0] // PART_BYTES, span[-1] // PART_BYTES + 1)})


def _part_name(stem: str, number: int) -> str:
    return f"{_PARTS}/{stem}.{number:08d}"


def _known_fields(kind: type[Backup | VerificationRecord], about: Mapping[str, object]) -> dict[str, Any]:
    """Return the stored values of a dataclass, without those that a later release has added. Raises KeyError."""
    return {item.name: about[item.name] for item in fields(kind) if item.name in about or item.default is MISSING}
