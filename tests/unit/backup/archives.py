"""Archives in a local directory, with backups that need no server."""

import json
import random
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from click.testing import CliRunner, Result
from unit.restore.histories import archived, gtids_up_to

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore, new_backup_id
from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import Keys
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.archive.verification_records import VerificationOutcome, VerificationRecord
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.app import main
from kingbus_node.dbserver.fingerprints.model import Fingerprints

FILES = ["one", "store", "one", "store", "file", "one", "store", "one", "store", "file", "one", "store", "one", "store"]
"""Six transactions, each in its own object. A binlog file starts before the first, third and fifth."""
PARTS = [random.Random(number).randbytes(1000) for number in range(6)]


class Archive:
    """An archive in a directory, to which a test adds backups."""

    def __init__(self, stack: ExitStack, flavor: Flavor, plan: list[str], key: str = "") -> None:
        self.settings, self.source, directory = stack.enter_context(archived(flavor, plan))
        self.flavor, self.bucket, self.config = flavor, directory / "bucket", directory / "kingbus.yaml"
        archive: dict[str, object] = {"url": self.settings.url}
        if key:
            (directory / "key").write_text(f"plain\n{key}\n")
            archive["encryption"] = {"key_file": "key"}
        self.config.write_text(json.dumps({"archive": archive}))
        self.store = BackupStore(Bucket(self.settings), Keys([bytes.fromhex(key)] if key else []))
        self._clock = count(1_790_000_000)

    @property
    def catalog(self) -> ArchiveCatalog:
        return open_archive(self.settings)

    def add(self, gtids: int | str, fingerprints: Fingerprints | None = None, **fields: object) -> str:
        """Store a backup that has the first `gtids` transactions, or those GTIDs. Return its id."""
        at, text = next(self._clock), gtids_up_to(self.source, gtids) if isinstance(gtids, int) else gtids
        backup_id = new_backup_id(at)
        known = {"kind": BackupKind.DUMP, "gtids_before": text, "gtids_after": text, "archive": "a", "history": 0}
        known |= {"flavor": self.flavor} | self.store.write_parts(backup_id, PARTS)._asdict() | fields
        if fingerprints is not None:
            known["fingerprint_parts"] = self.store.write_fingerprints(backup_id, fingerprints).parts
        self.store.commit(Backup(backup_id, server="db:3306", server_version="1", started=at, finished=at, **known))
        return backup_id

    def add_at(self, transaction: int, **fields: object) -> str:
        """Store a backup that was taken just after a transaction. Return its id."""
        self._clock = count(self.source.commits[transaction - 1][1] // 1_000_000 + 1)
        return self.add(transaction, **fields)

    def record(self, backup: str, outcome: VerificationOutcome, compared_with: str = "") -> str:
        """Store the result of a verification. Return its id."""
        at = next(self._clock)
        problem = "table d.t differs" if outcome.is_failure else ""
        record = VerificationRecord(
            new_backup_id(at), backup, compared_with or backup, outcome, at, "spare", "a", problem
        )
        self.store.add_verification(record)
        return record.id

    def part(self, backup_id: str, number: int) -> Path:
        return self.bucket / "backup-parts" / f"{backup_id}.{number:08d}"

    def objects(self) -> list[Path]:
        return sorted((self.bucket / "a").iterdir())

    def run(self, *words: object) -> Result:
        return CliRunner().invoke(main, [*map(str, words), "--config", str(self.config)], catch_exceptions=False)

    def states(self) -> list[str]:
        return [item["state"] for item in json.loads(self.run("backup", "list", "-o", "json").stdout)["backups"]]


def flip_byte(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[-20] ^= 1
    path.write_bytes(data)
