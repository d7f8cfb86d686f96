"""The state machine of the log: a pure fold over its entries, with the same result on every node.

The rules for each entry:

1. A GTID is executed when its transaction ends, so the executed set has only complete transactions.
2. A DATA entry with FIRST and LAST leaves no transaction open. One with only FIRST opens a transaction, fragments
   follow, and the one with LAST ends it. CANCEL ends it too, and undoes it, including its binlog positions.
3. An entry is visible if no transaction is open after it. Readers stop at `LogState.visible_index`.
4. Binlog files are numbered 1, 2, 3 … by their FILE_START entries. Positions in a file never decrease.
5. STATE merges its JSON into the cluster metadata, `metadata`; null removes a key. Three keys are interpreted here:
   - ``flavor``: "mysql" or "mariadb". It cannot change.
   - ``purged``: GTIDs that the source had purged before the log began or before a switch to that source. They count as
     executed and purged. Those of a switch are also in ``accepted_purged``, and stay purged.
   - ``anew``: resets the log. It names the next file; all earlier files are purged, and only the GTIDs in ``purged``
     remain executed.
6. PURGE ``{"first_index", "file_id", "purged"}`` drops the files before `file_id`, whose GTIDs are `purged`.
7. CONFIGURATION replaces `members`, which only the consensus layer interprets.
"""

from dataclasses import dataclass, field, replace
from typing import NamedTuple

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json, executed_set
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition, Position
from kingbus_node.store.entry import WHOLE, Flag, Header, Json, Kind, Meta
from kingbus_node.store.errors import InvalidEntryError
from kingbus_node.store.metadata import Metadata

_DATA = int(Kind.DATA)
_DATA_FLAGS = Flag.FIRST | Flag.LAST | Flag.FILE_START | Flag.FILE_END
KEY_FLAVOR = "flavor"
KEY_PURGED = "purged"


def accepted_purged(flavor: Flavor, metadata: Metadata) -> dict[int, ExecutedSet]:
    """Return the GTIDs that the log never held because a new source had already purged them. Raises ValueError.

    Each set is keyed by the id of the first source file after that switch.
    """
    return {int(file): executed_from_json(flavor, gtids) for file, gtids in metadata.accepted_purged.items()}


class CurrentFile(NamedTuple):
    """The binlog file at the end of the log."""

    id: int
    name: str
    source_name: str
    start_index: int
    end_pos: int
    closed: bool  # the source has ended it with ROTATE or STOP
    skipped: int = 0  # bytes before `end_pos` that the source skipped because the log had those transactions

    @property
    def source_end(self) -> FilePosition:
        """Where it ends, under the source's name for it."""
        return FilePosition(self.source_name, self.end_pos)


@dataclass(slots=True)
class LogState:
    """The result of applying entries 1 to `index`: GTID sets, binlog position, cluster metadata and Raft members.

    Change it only with `apply`; `copy` it for another thread.
    """

    index: int = 0
    term: int = 0
    flavor: Flavor | None = None
    executed: ExecutedSet | None = None
    purged: ExecutedSet | None = None
    metadata: Metadata = field(default_factory=Metadata)
    file: CurrentFile | None = None
    open_index: int | None = None  # the first fragment of the open transaction, if any
    open_pos: int = 0  # where it begins in the source file
    open_timestamp: int = 0  # `timestamp` before it
    timestamp: int = 0  # of the last event, as the source wrote it
    oldest_file: int = 1  # the oldest source file that was not purged (it may not exist yet)
    first_index: int = 1  # where that file starts; entries before may be dropped
    members: bytes = b""  # from the last CONFIGURATION entry; empty before the first
    members_index: int = 0  # the index of that entry

    @property
    def visible_index(self) -> int:
        """The last entry after which no transaction is open."""
        return self.index if self.open_index is None else self.open_index - 1

    @property
    def file_id(self) -> int:
        """The current source file's number, 0 before the first."""
        return 0 if self.file is None else self.file.id

    @property
    def end_pos(self) -> int:
        """Where the log ends in the current source file, 0 before the first."""
        return 0 if self.file is None else self.file.end_pos

    @property
    def position(self) -> Position | None:
        """How far the log has come in the source's history. A file has the name under which it is served."""
        if not self.metadata.by_position:
            return self.executed
        return None if self.file is None else FilePosition(self.file.name, self.file.end_pos)

    @property
    def unlogged(self) -> GtidSet:
        """The GTIDs that a MySQL source marked as executed without logging them, as when a dump is loaded.
        No binlog contains them, so it does not matter if another source lists them as purged.
        """
        return GtidSet.parse(self.metadata.unlogged)

    def copy(self) -> LogState:
        return replace(
            self,
            executed=None if self.executed is None else self.executed.copy(),
            purged=None if self.purged is None else self.purged.copy(),
        )

    def apply(self, header: Header, meta: Meta) -> None:
        """Apply the next entry. Raises `InvalidEntryError`, and changes nothing, if the entry is invalid here."""
        if header.index != self.index + 1:
            raise InvalidEntryError(f"expected entry {self.index + 1}, found entry {header.index}")
        if header.term < self.term:
            raise InvalidEntryError(f"entry {header.index} has term {header.term}, the one before it {self.term}")
        kind = header.kind
        if kind == _DATA:
            self._apply_data(header, meta)
        elif kind == Kind.CANCEL:
            self._cancel()
        elif kind == Kind.STATE:
            self._apply_metadata(header, meta)
        elif kind == Kind.PURGE:
            self._apply_purge(header, meta)
        elif kind == Kind.CONFIGURATION:
            if not meta.members:
                raise InvalidEntryError(f"entry {header.index} changes the membership without naming the members")
            self.members, self.members_index = meta.members, header.index
        elif kind != Kind.NOOP:
            raise InvalidEntryError(f"entry {header.index} is of unknown kind {kind}: written by a newer release?")
        self.index = header.index
        self.term = header.term

    def _apply_data(self, header: Header, meta: Meta) -> None:
        flags = header.flags
        file = self.file
        if (  # the common case: complete transactions that directly follow the previous ones
            flags == WHOLE
            and self.open_index is None
            and file is not None
            and header.file_id == file.id
            and file.end_pos == header.start_pos <= header.end_pos
            and not file.closed
        ):
            self._execute(header, meta)
            self.file, self.timestamp = CurrentFile(*file[:4], header.end_pos, False, file.skipped), header.timestamp
            return
        if bool(flags & Flag.FIRST) != (self.open_index is None):
            what = "begins" if flags & Flag.FIRST else "continues"
            raise InvalidEntryError(
                f"entry {header.index} {what} a transaction, but "
                + ("none is open" if self.open_index is None else f"the one of entry {self.open_index} is still open")
            )
        if meta.gtids and not flags & Flag.LAST:
            raise InvalidEntryError(f"entry {header.index} has GTIDs but does not end a transaction")
        if flags & ~_DATA_FLAGS:
            raise InvalidEntryError(f"entry {header.index} has the unknown flags {flags:#04x}")
        if flags & (Flag.FILE_START | Flag.FILE_END) and flags & WHOLE != WHOLE:
            raise InvalidEntryError(f"entry {header.index} begins or ends a source file, so it cannot be a fragment")
        if self.executed is None:
            raise InvalidEntryError(f"entry {header.index} holds events, but no STATE entry has set the flavor yet")
        file = self._next_file(header, meta)
        self._execute(header, meta)
        if not flags & Flag.LAST:
            if self.open_index is None:
                self.open_index = header.index
                self.open_pos = header.start_pos
                self.open_timestamp = self.timestamp
        else:
            self.open_index = None
        self.file = file
        self.timestamp = header.timestamp

    def _execute(self, header: Header, meta: Meta) -> None:
        if meta.gtids and self.executed is not None:
            try:
                self.executed.apply_delta(meta.gtids)
            except BinlogError as error:
                raise InvalidEntryError(f"entry {header.index} has invalid {self.flavor} GTIDs: {error}") from error

    def _next_file(self, header: Header, meta: Meta) -> CurrentFile:
        if header.end_pos < header.start_pos:
            raise InvalidEntryError(
                f"entry {header.index} ends at {header.end_pos}, before its start at {header.start_pos}"
            )
        closed = bool(header.flags & Flag.FILE_END)
        if header.flags & Flag.FILE_START:
            if header.file_id != self.file_id + 1 or meta.file is None:
                raise InvalidEntryError(
                    f"entry {header.index} starts file {header.file_id}: expected file {self.file_id + 1} and its name"
                )
            names = meta.file
            return CurrentFile(header.file_id, names.name, names.source_name, header.index, header.end_pos, closed)
        file = self.file
        if file is None or header.file_id != file.id or file.closed or header.start_pos < file.end_pos:
            at = (
                "no file" if file is None else f"file {file.id} at {file.end_pos}" + (", closed" if file.closed else "")
            )
            raise InvalidEntryError(
                f"entry {header.index} is of file {header.file_id} from {header.start_pos}, but the log is in {at}"
            )
        skipped = file.skipped + header.start_pos - file.end_pos
        return CurrentFile(file.id, file.name, file.source_name, file.start_index, header.end_pos, closed, skipped)

    def _cancel(self) -> None:
        if self.open_index is not None and self.file is not None:
            self.file = self.file._replace(end_pos=self.open_pos)
            self.timestamp = self.open_timestamp
        self.open_index = None

    def _apply_metadata(self, header: Header, meta: Meta) -> None:
        changes = _require_json(header, meta)
        flavor = self.flavor
        if KEY_FLAVOR in changes:
            try:
                flavor = Flavor(str(changes[KEY_FLAVOR]))
            except ValueError:
                raise InvalidEntryError(f"flavor {changes[KEY_FLAVOR]!r} is neither mysql nor mariadb") from None
            if self.flavor not in (None, flavor):
                raise InvalidEntryError(f"the log is of flavor {self.flavor}, it cannot become {flavor}")
        executed = self.executed
        purged = self.purged
        if flavor is not None and (executed is None or purged is None):
            executed = executed_set(flavor)
            purged = executed_set(flavor)
        reset = changes.get(Metadata.reset_file.name)
        if reset is not None:
            if flavor is None or reset != self.file_id + 1 or self.open_index is not None:
                raise InvalidEntryError(
                    f"entry {header.index} resets the log at file {reset}, but the log cannot be reset there"
                )
            executed = executed_set(flavor)
            purged = executed_set(flavor)
        if KEY_PURGED in changes:
            if flavor is None or executed is None or purged is None:
                raise InvalidEntryError(f"entry {header.index} gives purged GTIDs before the flavor is known")
            base = _parse_gtids(header, flavor, changes[KEY_PURGED])
            executed = executed.union(base)
            purged = purged.union(base)
        self.flavor = flavor
        self.executed = executed
        self.purged = purged
        if reset is not None:
            self.oldest_file, self.first_index = self.file_id + 1, header.index
        self.metadata |= {**changes, KEY_PURGED: None}

    def _apply_purge(self, header: Header, meta: Meta) -> None:
        purge = _require_json(header, meta)
        first = purge.get("first_index")
        file_id = purge.get("file_id")
        if not isinstance(first, int) or not isinstance(file_id, int) or self.flavor is None:
            raise InvalidEntryError(
                f"entry {header.index}: a PURGE needs the numbers first_index and file_id, and a flavor"
            )
        if first >= header.index or file_id > self.file_id:
            raise InvalidEntryError(
                f"entry {header.index} purges up to entry {first} of file {file_id}, which is past the end of the log"
            )
        purged = _parse_gtids(header, self.flavor, purge.get("purged"))
        for gap in accepted_purged(self.flavor, self.metadata).values():
            purged = purged.union(gap)
        if file_id > self.oldest_file:  # a purge that a later one has overtaken changes nothing
            self.oldest_file = file_id
            self.first_index = first
            self.purged = purged

    def to_json(self) -> dict[str, Json]:
        """Serialize the state for a segment header."""
        file: Json = None
        if self.file is not None:
            file = list(self.file)
        return {
            "index": self.index,
            "term": self.term,
            "flavor": self.flavor,
            "executed": None if self.executed is None else self.executed.to_json(),
            "purged": None if self.purged is None else self.purged.to_json(),
            "facts": dict(self.metadata),
            "file": file,
            "open": [self.open_index, self.open_pos, self.open_timestamp],
            "timestamp": self.timestamp,
            "oldest_file": self.oldest_file,
            "first_index": self.first_index,
            "members": [self.members_index, self.members.hex()],
        }

    @classmethod
    def from_json(cls, value: dict[str, Json]) -> LogState:
        """Parse the output of `to_json`. Raises ValueError, KeyError or TypeError if it is invalid."""
        flavor = None if value["flavor"] is None else Flavor(str(value["flavor"]))
        metadata = value["facts"]
        opened = value["open"]
        file = value["file"]
        members = value["members"]
        if not isinstance(metadata, dict) or not isinstance(opened, list) or not isinstance(file, list | None):
            raise TypeError("invalid snapshot: facts must be an object, and open and file must be lists")
        if not isinstance(members, list):
            raise TypeError("invalid snapshot: members must be a list")
        return cls(
            index=_int(value["index"]),
            term=_int(value["term"]),
            flavor=flavor,
            executed=None if flavor is None else executed_from_json(flavor, str(value["executed"])),
            purged=None if flavor is None else executed_from_json(flavor, str(value["purged"])),
            metadata=Metadata(metadata),
            file=None if file is None else _parse_file(file),
            open_index=None if opened[0] is None else _int(opened[0]),
            open_pos=_int(opened[1]),
            open_timestamp=_int(opened[2]),
            timestamp=_int(value["timestamp"]),
            oldest_file=_int(value["oldest_file"]),
            first_index=_int(value["first_index"]),
            members=bytes.fromhex(str(members[1])),
            members_index=_int(members[0]),
        )


def _parse_file(value: list[Json]) -> CurrentFile:
    """Parse the current file of a snapshot. Release 0.1.0 does not store `skipped`."""
    file_id, name, source_name, start_index, end_pos, closed, *skipped = value
    names = str(name), str(source_name)
    return CurrentFile(_int(file_id), *names, _int(start_index), _int(end_pos), bool(closed), *map(_int, skipped))


def _int(value: Json) -> int:
    if not isinstance(value, int):
        raise TypeError(f"expected a number, found {value!r}")
    return value


def _require_json(header: Header, meta: Meta) -> dict[str, Json]:
    if meta.json is None:
        raise InvalidEntryError(f"entry {header.index} of kind {Kind(header.kind).name} has no JSON")
    return meta.json


def _parse_gtids(header: Header, flavor: Flavor, value: Json) -> ExecutedSet:
    try:
        return executed_from_json(flavor, str(value))
    except ValueError as error:
        raise InvalidEntryError(f"entry {header.index} has an invalid {flavor} GTID set: {error}") from error
