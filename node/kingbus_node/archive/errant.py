"""The errant transactions that an automatic rewind has saved, as objects like the parts of a backup.

``errant/ID.00000000`` and so on hold a binlog file. Each part but the last has `PART_BYTES`, so there is no manifest.
The ID is a digest, by which the reader checks the whole.
"""

import itertools
from pathlib import Path

from kingbus_node.archive.backups import PART_BYTES, BackupStore
from kingbus_node.archive.bucket import NoObjectError


def store_errant(store: BackupStore, file_id: str, path: Path) -> None:
    """Upload a file. Raises BucketError, ObjectError and OSError."""
    with path.open("rb") as file:
        for number in range(path.stat().st_size // PART_BYTES + 1):
            store.upload(_name(file_id, number), {}, file.read(PART_BYTES))


def fetch_errant(store: BackupStore, file_id: str, path: Path) -> None:
    """Download a file into the existing one at `path`, as far as there is one. Raises like `store_errant`."""
    with path.open("r+b") as file:
        for number in itertools.count():
            try:
                _, part = store.download(_name(file_id, number))
            except NoObjectError:
                return
            if file.write(part) < PART_BYTES:
                return


def _name(file_id: str, number: int) -> str:
    return f"errant/{file_id}.{number:08d}"
