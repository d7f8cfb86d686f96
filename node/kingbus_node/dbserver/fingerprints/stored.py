"""The stored form of fingerprints: a line with the format's version, then compressed lines of JSON.

The first JSON line names the server and lists the dump's gaps, and each further one is an object. The version covers
the meaning too: a change to a checksum or to a digest needs a new one, or else every earlier backup would look damaged.
"""

import gzip
import io
import json
import re
import zlib
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.fingerprints.model import (
    Bound,
    Chunk,
    Fingerprint,
    Fingerprints,
    KeyRange,
    Kind,
    ObjectName,
    Part,
    RowSum,
)
from kingbus_node.dbserver.gaps import Gap

VERSION: Final = 1
_HEAD: Final = re.compile(rb"kingbus-fingerprints (\d+)\n")
_BOUND_VALUE: Final = re.compile(r"[0-9A-Fa-f:. -]*")  # these values become part of statements


def encode_fingerprints(fingerprints: Fingerprints) -> bytes:
    output = io.BytesIO()
    output.write(b"kingbus-fingerprints %d\n" % VERSION)
    with gzip.GzipFile(fileobj=output, mode="wb", compresslevel=6, mtime=0) as lines:
        lines.write(_line([fingerprints.dialect.flavor, fingerprints.dialect.version_text, *fingerprints.gaps]))
        for name, one in fingerprints.objects.items():
            chunks = [[chunk.range.last, *chunk.sum] for chunk in one.chunks]
            names = [name.kind, name.database, name.name, name.table, name.host]
            lines.write(_line([names, one.definition, one.key, chunks]))
    return output.getvalue()


def decode_fingerprints(data: bytes) -> Fingerprints | None:
    """Return None for a format of another release, which cannot be compared. Raises ValueError for damaged data."""
    head = _HEAD.match(data)
    if head is None:
        raise ValueError("the fingerprints are damaged: their first line is not Kingbus's")
    if int(head[1]) != VERSION:
        return None
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(data[head.end() :])) as lines:
            flavor, version, *stored_gaps = json.loads(lines.readline())
            gaps = tuple(Gap(*gap) for gap in stored_gaps)
            return Fingerprints(Dialect(Flavor(flavor), version), dict(map(_decode_object, lines)), gaps)
    except (OSError, EOFError, zlib.error, ValueError, TypeError, AttributeError) as error:
        raise ValueError(f"the fingerprints are damaged: {error}") from error


def _line(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode() + b"\n"


def _decode_object(line: bytes) -> tuple[ObjectName, Fingerprint]:
    (kind, *names), parts, key, stored = json.loads(line)
    chunks: list[Chunk] = []
    for last, rows, checksum in stored:
        after = chunks[-1].range.last if chunks else None
        chunks.append(Chunk(KeyRange(after, _decode_bound(last)), RowSum(int(rows), int(checksum))))
    definition = {Part(part): value for part, value in parts.items()}
    return ObjectName(Kind(kind), *names), Fingerprint(definition, tuple(chunks), key)


def _decode_bound(values: list[str] | None) -> Bound | None:
    if values is None:
        return None
    if not all(map(_BOUND_VALUE.fullmatch, values)):
        raise ValueError("a chunk's bound is no key value")
    return tuple(values)
