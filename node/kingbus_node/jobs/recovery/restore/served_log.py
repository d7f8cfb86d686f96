"""Point-in-time recovery: serves archived binlogs without a cluster, fetching them on demand to limit disk use. The
served log itself ends at the target, so a server cannot pass it, even if it restarts or resumes replication.

Its catalogue lists only the newest binlog files, and those that a replay needs. Others are looked up on demand.

The log is a sequence of numbered entries, of which those of the kind DATA hold binlog events. The archive stores runs
of entries as objects. To purge this log only means to serve it from a later file on: nothing in the archive is deleted.
"""

import contextlib
import os
import secrets
import shutil
import threading
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.cache import ArchiveCache, unpack
from kingbus_node.archive.catalog import ArchiveCatalog, unlisted_files
from kingbus_node.archive.file_index import FileIndex, state_before_files
from kingbus_node.archive.format import ObjectError, ObjectMetadata, headers_in
from kingbus_node.archive.positions import file_position, has_position
from kingbus_node.archive.verify import arrival_time, format_time, replay
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, parse_single_gtid
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.stream import CHUNK
from kingbus_node.config.schema import ServeSettings
from kingbus_node.jobs.recovery.restore.target import RestoreTarget, StopPosition, TargetResolver, imports_at
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.serve.dump.mysql_start import writer_uuids
from kingbus_node.serve.settings import ServeOptions
from kingbus_node.serve.supervisor import NoSource, Supervisor
from kingbus_node.source.gtid_gaps import gtid_list
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.entry import Entry, Json, Kind, Meta, encode, prepare
from kingbus_node.store.errors import CorruptLogError, PurgedError, RestoreError, RetryLaterError
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.reader import LogReader
from kingbus_node.store.segments import Segment
from kingbus_node.store.state import CurrentFile, LogState
from kingbus_node.store.stored_events import strip_framing
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

_LISTED_FILES: Final = 8  # before it is known where the replay starts; each may cost a request
_MAX_LAG: Final = 10_000
"""The delay in milliseconds between an event and its arrival, above which `describe_end` reports both times."""


class NotArchivedError(RestoreError):
    """A target after the archive's end. The cluster may still upload it."""


class ListenerAccount(NamedTuple):
    """A login to a restore's listener, and the file or directory that has it."""

    user: str
    password: str
    users_file: Path


class _Downloads:
    """The `RemoteSegments` of one reader. It reads ahead only once the reader has gone from one object to the next."""

    def __init__(self, cache: ArchiveCache) -> None:
        self.directory = cache.directory
        self._cache = cache
        self._next = 0
        self._is_sequential = False

    def fetch(self, index: int) -> None:
        self._is_sequential |= index == self._next
        self._cache.fetch(index, read_ahead=self._is_sequential)
        if (obj := self._cache.catalog.readable(index)) is not None:
            self._next = obj.last + 1


class _ArchiveReader(LogReader):
    """A reader that searches the archive by the metadata of its objects, and downloads only the one that it finds."""

    def __init__(self, directory: Path, cache: ArchiveCache, files: FileIndex) -> None:
        super().__init__(directory, remote=_Downloads(cache), finder=files)
        self._catalog = cache.catalog

    def _last_segment_where(
        self, accepts: Callable[[ExecutedSet], bool], first: int, last: int, tries: int = 2, deadline: float = 0.0
    ) -> Segment | None:
        # A state has no GTIDs before the first binlog file.
        def is_later(state: LogState) -> bool:
            return state.executed is not None and not accepts(state.executed)

        if last < self.first_local_index:
            # The whole range is only in the archive, so narrow it to one object before any download.
            last = self._catalog.bisect(is_later, first, last) - 1
            first = max(first, last)
        return super()._last_segment_where(accepts, first, last, tries, deadline)


class Restore:
    """Holds a log that ends at the restore target, and runs the processes that serve it. Call `close` once."""

    def __init__(
        self,
        catalog: ArchiveCatalog,
        directory: Path,
        cache: int,
        target: RestoreTarget,
        search_until: int | None = None,
    ) -> None:
        """Find `target` in the archive, and build the log that ends there in `directory`, which is emptied first.
        `cache` limits the bytes of downloaded objects. For `search_until`, see `TargetResolver.find`. Raises
        RestoreError, StoreError or OSError.
        """
        self.catalog = catalog
        self.target = target
        self._directory = directory
        shutil.rmtree(directory, ignore_errors=True)
        (directory / "log").mkdir(parents=True)
        self._cache = ArchiveCache(directory / "log" / "archived", catalog, cache)
        self._supervisor: Supervisor | None = None
        newest = catalog.newest()
        if newest is None:
            raise RestoreError("the archive is empty")
        self.end: StopPosition | None = None  # the stop position; None means the end of the archive
        self.archive_end = newest.last  # the last entry that the archive had when it was searched
        self.ends_relayed = False  # see `TargetResolver`
        self.last_error: Text = ""  # the last error in fetching from the archive for a server
        self.cold: ColdObjectError | None = None
        """The cold object that keeps older binlogs from being served, if there is one."""
        self._lock = threading.Lock()
        try:
            self._log = self._build_log(target, newest, search_until)
        except BaseException:
            self._cache.close(wait=True)
            raise
        self.state: LogState = self._log.state  # the state at the end of the served log
        self.last = self._last_data_index()  # the index of the last entry with binlog events
        self._files = FileIndex(catalog, min(self.last, newest.last))

    def serve(self, options: ServeOptions) -> Supervisor:
        """Start serving, with the address and users in `options`."""
        options = replace(
            options, log_dir=self._log.directory, archive_cache=self._cache.directory, read_lease=None, finite=True
        )
        self._supervisor = Supervisor(options)
        self._supervisor.start(NoSource(), self, self._files)
        return self._supervisor

    def end_time(self) -> float:
        """Return when the restored log ends, in Unix seconds. Raises StoreError.

        That is when its last events reached the cluster. A client can give an event any time with SET TIMESTAMP, so
        the last event's own time counts only if the other is unknown.
        """
        return self._last_arrival() / 1000 or self.state.timestamp

    def describe_end(self) -> str:
        """Return the time at which the restored log ends, as text: when its last entry reached the cluster, and also
        when the source wrote it if that was much earlier. Raises StoreError.
        """
        arrived = self._last_arrival()
        written = 1000 * self.state.timestamp
        # `arrived` is 0 if no time was recorded.
        if arrived - written < _MAX_LAG:
            return format_time(arrived or written)
        return f"{format_time(written)} (received by the cluster at {format_time(arrived)})"

    def _last_arrival(self) -> int:
        """Return when the last binlog events reached the cluster, in Unix milliseconds; 0 if that is unknown."""
        catalog = self.catalog
        index = self.last
        end = file_position(self.state)
        # The time stays unknown if its object is missing, corrupt or in cold storage.
        with contextlib.suppress(ObjectError, ColdObjectError):
            # The local log has no events if the last objects hold only an election or a bootstrap. Then search for the
            # object in which the binlog reached its final position.
            if self._log.read(index).kind is not Kind.DATA:
                found = catalog.entries(max(1, catalog.bisect(lambda state: file_position(state) == end, 1, index) - 1))
                if found is None:
                    return 0
                data = (header.index for _, header in headers_in(found[1]) if header.kind == Kind.DATA)
                index = max((one for one in data if one <= found[0].last), default=found[0].last)
            if (obj := catalog.lookup(index)) is not None:
                return arrival_time(obj, index)
        return 0

    def open_reader(self) -> contextlib.closing[LogReader]:
        """Return a reader of the served log, which fetches from the archive as it goes."""
        return contextlib.closing(_ArchiveReader(self._log.directory, self._cache, self._files))

    def list_files(self, oldest: int, tick: Callable[[], None] = lambda: None) -> bool:
        """List the binlog files back to the id `oldest`, with a request and a `tick` for each. If the start of one is
        unreadable, serve only later ones, and return False. Call this before `serve`. Raises StoreError.
        """
        if not self._list_files(self._log, max(oldest, self.state.oldest_file), tick):
            self._start_at_listed(self._log)
            self.state = self._log.state
        return self.state.oldest_file <= oldest

    def events_from(self, index: int, tick: Callable[[], None], offset: int = 0) -> Iterator[bytes]:
        """Yield the log's events from an entry's `offset` to the target, in chunks. Raises StoreError."""
        with self.open_reader() as reader, contextlib.closing(reader.cursor(index, offset)) as cursor:
            while (block := cursor.read(CHUNK)) is not None:
                tick()
                yield strip_framing(block)

    def readers(self) -> list[ReplicaReport]:
        """Return the servers that replicate from this log, or have done so."""
        table = None if self._supervisor is None else self._supervisor.connections
        return [] if table is None else [*table.replicas(), *table.disconnected_replicas()]

    def deleted_domains(self) -> Iterator[tuple[MariadbGtid, MariadbState]]:
        """Yield, for each domain that MariaDB had deleted by the end, its last GTID and the GTID state before the first
        file whose GTID_LIST omits it. Raises StoreError.
        """

        def without(last: MariadbGtid, file: FileInfo | CurrentFile) -> MariadbState | None:
            """Return the GTID state before a file, if it no longer lists the domain that ended with `last`."""
            try:
                listed = gtid_list(filter(None, map(reader.entry, range(file.start_index, self.last + 1))))
                if listed is None or listed.newest(last.domain):
                    return None
                before = MariadbState.expect(reader.state_after(file.start_index - 1).executed)
            except RetryLaterError as error:
                # A failure of the store is raised. A missing, corrupt or cold object only leaves the answer unknown.
                if not is_unreadable(error):
                    raise
                return None
            # A file from before the last use of the domain may lack it too, but does not show its final deletion.
            return before if before.newest(last.domain) == last else None

        def is_after(last: MariadbGtid, state: LogState) -> bool:
            """Return whether the log, at `state`, is in a file that was begun after the domain's deletion."""
            if state.file is None or state.file.id < end.oldest_file:
                return False
            return MariadbState.expect(state.executed).has(last) and bool(without(last, state.file))

        end = self.state
        with self.open_reader() as reader:
            for last in MariadbState.expect(end.executed).position().values():
                if end.file is not None and (newest := without(last, end.file)):
                    # The newest file lacks the domain. The first one that does is near the result of this search.
                    later = self.catalog.bisect(partial(is_after, last), end.first_index, end.file.start_index)
                    near = filter(None, map(self.catalog.readable, (later - 1, later)))
                    files = [file for obj in near for file in (LogState.from_json(obj.snapshot).file, *obj.files)]
                    served = (file for file in files if file is not None and end.oldest_file <= file.id < end.file_id)
                    yield last, next(filter(None, map(partial(without, last), served)), newest)

    def domain_starts(self, besides: Collection[int] = ()) -> Iterator[tuple[int, MariadbState]]:
        """Yield each MariaDB domain, if there are several, with the GTID state at its first use. Raises StoreError.

        The domains in `besides` are left out, and so are those that the served log has from its beginning.
        """

        def has(domain: int, executed: ExecutedSet) -> bool:
            return MariadbState.expect(executed).newest(domain) is not None

        known = MariadbState.expect(self.state.executed).position()
        with self.open_reader() as reader:
            for domain in [item for item in known if len(known) > 1 and item not in besides]:
                try:
                    index = reader.first_entry_where(partial(has, domain))
                    if index is not None:
                        yield domain, MariadbState.expect(reader.state_after(index).executed)
                except RetryLaterError as error:
                    # A failure of the store is raised. A domain that begins in an unreadable object is left out.
                    if not is_unreadable(error):
                        raise

    def stop_serving(self) -> None:
        if self._supervisor is not None:
            self._supervisor.stop()

    def close(self) -> None:
        """Stop serving, and delete the cache directory."""
        self.stop_serving()
        self._log.close()
        self._cache.close(wait=True)
        shutil.rmtree(self._directory, ignore_errors=True)

    def _last_data_index(self) -> int:
        """Return the last entry with binlog events, or the log's first entry if it has none."""
        last = self._log.last_index
        while last > self._log.first_index and self._log.read(last).kind is not Kind.DATA:
            last -= 1
        return last

    def wait_repaired(self, _entry: int, _seconds: float, /) -> bool:
        """Return False: a restore has no other node to repair its log from."""
        return False

    def fetch(self, index: int, seconds: float) -> None:
        """Fetch an entry from the archive. If its object is missing or corrupt, purge the log up to there: a replica
        that needs the entry is then refused instead of waiting forever, and other replicas are still served.
        """
        try:
            self._cache.fetch(index, seconds)
        except RetryLaterError as error:
            if not _is_lost(error):
                # The store has failed, or the object is in cold storage. So a later attempt may succeed.
                self.last_error = Message(error, ". Servers that need these binlogs wait and retry")
                raise
            with self._lock:
                state = self._log.state
                # Serve from the next readable file: an older one than the catalogue lists, or else a listed one.
                if self._start_at_unlisted(self._log, index + 1):
                    self.last_error = _describe_loss(error, "Backups from before that are refused")
                    raise PurgedError(Message(error)) from error
                file = CatalogueReader(self._log.directory).first_file_from(index + 1, state.oldest_file, state.file_id)
                if file is None:
                    # No later binlog file is left at which a replay could start.
                    self.last_error = _describe_loss(error, "No server can reach the restore target")
                    raise
                self.last_error = _describe_loss(error, f"Backups from before {file.name} are refused")
                _append(self._log, self._log.purge_entry(file.id))
            raise PurgedError(Message(error)) from error

    def _build_log(self, target: RestoreTarget, newest: ObjectMetadata, search_until: int | None) -> Log:
        """Build a log that ends at the target."""
        state = LogState.from_json(newest.snapshot)
        try:
            state = self._state_after(newest)
        except ObjectError:  # a damaged newest object need not prevent a restore to an earlier target
            # The default target is the archive's end, which needs that object. So does any target if the object has
            # the first binlog event, before which the log has no flavor.
            if target == RestoreTarget() or state.flavor is None:
                raise
        if state.flavor is None:
            raise RestoreError("the archive holds no binlog yet")
        resolver = TargetResolver(self.catalog, state.flavor, newest.last, state.metadata.reset_file)
        try:
            self.end = resolver.find(target, search_until)
        except RestoreError as error:
            # The cluster may still upload such a target, so the caller can wait for it.
            if _is_after(target, state):
                raise NotArchivedError(Message(error)) from error
            raise
        self.ends_relayed = resolver.ends_relayed
        # `rest` is the part of an entry that is served, if the target is in the middle of that entry.
        index, rest = self.end or (state.visible_index + 1, None)
        found = self.catalog.entries(index if rest is not None else index - 1)
        if found is None:
            raise RestoreError(
                "the binlogs just before the target are not in the archive",
                advice=Message("run ", suggest("archive verify")),
            )
        obj, entries = _undo_purges(*found)
        directory = self._directory / "log"
        # The object is cut off if it goes on after the target.
        unpack(directory, obj if obj.last < index else obj.up_to(index - 1), entries)
        log = Log.open(directory)
        try:
            if rest is not None:
                _append(log, rest)
            _append(log, Entry(Kind.STATE, meta=Meta(json=Metadata.writers.to(sorted(writer_uuids(state))))))
            if imported := imports_at(target, log.state, state):  # only now is `log.state` that at the target
                _append(log, Entry(Kind.STATE, meta=Meta(json=imported)))
            self._choose_start(log)
        except BaseException:
            log.close()
            raise
        return log

    def _state_after(self, obj: ObjectMetadata) -> LogState:
        """Return the log's state at the end of an object. Raises ObjectError if that is missing or corrupt."""
        found = self.catalog.entries(obj.first)
        if found is None:
            raise ObjectError(f"the object with entry {obj.first} is gone")
        state, problem = replay(*found)
        if state is None:
            raise ObjectError(problem)
        return state

    def _choose_start(self, log: Log) -> None:
        """Make `log` start at the oldest binlog file since the last log reset whose beginning is readable."""
        log.set_remote(_Downloads(self._cache))
        first = log.state.metadata.reset_file or 1
        oldest = max(first, log.state.file_id - _LISTED_FILES)
        # Serve from a file before the listed ones if there is a readable one, and the listed ones are readable too.
        if not (self._list_files(log, oldest, lambda: None) and self._start_at_unlisted(log, 1)):
            self._start_at_listed(log)

    def _list_files(self, log: Log, oldest: int, tick: Callable[[], None]) -> bool:
        """Extend the catalogue back to the id `oldest`, and return whether the start of each file is readable."""

        def before(index: int, _: int) -> Iterator[FileInfo]:
            with contextlib.suppress(ObjectError, ColdObjectError):
                for file in self.catalog.files_before(index, oldest):
                    tick()
                    yield file

        log.add_files(unlisted_files(log.directory, log.state, before))
        listed = CatalogueReader(log.directory)
        # The listing has ended early, at an object that is missing, corrupt or in cold storage.
        if not listed.first_id <= oldest <= listed.last_id:
            return False
        return self.catalog.readable(listed.get(oldest).start_index) is not None

    def _start_at_unlisted(self, log: Log, index: int) -> bool:
        """Purge `log` up to its oldest readable file from entry `index` on, if that precedes the listed files.

        Return whether there was such a file. The listed files are the newest ones, which the local catalogue has.
        """
        listed = CatalogueReader(log.directory)
        first = log.state.metadata.reset_file or 1
        if listed.first_id <= max(first, log.state.oldest_file):
            return False
        before = state_before_files(self.catalog, first, index, listed.get(listed.first_id).start_index)
        # No older file has a readable start, or the state before it has no GTID set to mark as purged.
        if before is None or before.executed is None:
            return False
        # The log has had older files since its last reset, but they cannot be served.
        if before.file_id >= first and (obj := self.catalog.readable(before.index + 1)) is not None:
            try:  # to learn whether cold storage is the reason why nothing older is served
                self.catalog.lookup((self.catalog.lookup(before.index) or obj).first - 1)
            except ColdObjectError as cold:
                self.cold = cold
            except ObjectError:
                pass
        purge: dict[str, Json] = {
            "first_index": before.index + 1,
            "file_id": before.file_id + 1,
            "purged": before.executed.to_json(),
        }
        _append(log, Entry(Kind.PURGE, meta=Meta(json=purge)))
        return True

    def _start_at_listed(self, log: Log) -> None:
        """Purge `log` up to the oldest listed file whose start is readable."""
        state = log.state
        first = max(state.metadata.reset_file, state.oldest_file)
        for file in CatalogueReader(log.directory).range(first, state.file_id):
            with contextlib.suppress(ObjectError, ColdObjectError):
                if self.catalog.lookup(file.start_index) is None:  # it has expired, which deserves no warning
                    self.cold = None
                    continue
            try:
                self._cache.fetch(file.start_index, read_ahead=False)
            except RetryLaterError as error:
                # A failure of the store is raised. After a missing, corrupt or cold object, the next file is tried.
                if not is_unreadable(error):
                    raise
                self.cold = error.__cause__ if isinstance(error.__cause__, ColdObjectError) else None
            else:
                _append(log, log.purge_entry(file.id))
                return
        if self.cold is not None:
            raise RestoreError(
                "cannot read the start of the last binlog file of the restore", cause=self.cold
            ) from self.cold
        raise RestoreError("the start of the binlog file that contains the target is missing from the archive")


def one_time_account(directory: Path, user: str) -> ListenerAccount:
    """Create an account with a random password in `directory`."""
    account = ListenerAccount(user, secrets.token_hex(16), directory / "users")
    account.users_file.mkdir(exist_ok=True)
    (account.users_file / user).write_text(account.password)
    return account


def serve_options(serve: ServeSettings, address: Address, directory: Path, account: ListenerAccount) -> ServeOptions:
    """Return the options for `Restore.serve`. They have the node's certificate if it is readable here."""
    tls = all(file is not None and os.access(file, os.R_OK) for file in (serve.tls.cert, serve.tls.key))
    return ServeOptions(
        log_dir=directory,
        keys_dir=directory / "keys",
        users_file=account.users_file,
        host=address.host,
        port=address.port,
        workers=1,
        server_id=serve.server_id,
        version=serve.advertised_version,
        tls_certificate=serve.tls.cert if tls else None,
        tls_key=serve.tls.key if tls else None,
        # the node's users may need a client certificate
        tls_ca=serve.tls.ca if account.users_file == serve.users_file else None,
        tls_require=serve.tls.require,
    )


def _is_after(target: RestoreTarget, end: LogState) -> bool:
    """Return whether the target is a position or a valid GTID that the archive lacks at its `end`.

    A target that is a time has an empty GTID, which is not valid.
    """
    if target.position is not None:
        return not has_position(end, target.position)
    if end.flavor is None or end.executed is None:
        return False
    try:
        return not parse_single_gtid(end.flavor, target.gtid)[1](end.executed)
    except BinlogError:
        return False


def _describe_loss(error: RetryLaterError, consequence: str) -> Message:
    return Message(error, f". {consequence}: run ", suggest("archive verify"))


def _is_lost(error: RetryLaterError) -> bool:
    """Return whether a fetch failed because one archive object is missing or corrupt, while the store itself works."""
    return isinstance(error.__cause__, ObjectError | CorruptLogError)


def is_unreadable(error: RetryLaterError) -> bool:
    """Return whether a fetch failed because one archive object is missing, corrupt or in cold storage."""
    return _is_lost(error) or isinstance(error.__cause__, ColdObjectError)


def _undo_purges(obj: ObjectMetadata, entries: bytes) -> tuple[ObjectMetadata, bytes]:
    """Return an archive object with its purge entries turned into no-ops, so that older binlogs can be restored."""
    kept = bytearray()
    for at, header in headers_in(entries):
        if header.kind == Kind.PURGE:
            kept += encode(Entry(Kind.NOOP), header.index, header.term, 0)[1]
        else:
            kept += entries[at : at + header.size]
    return replace(obj, snapshot={**obj.snapshot, "oldest_file": 0, "first_index": 1}), bytes(kept)


def _append(log: Log, entry: Entry) -> None:
    log.append([prepare(entry).at(log.last_index + 1, log.last_term)])
    log.sync()
    log.commit(log.last_index)
