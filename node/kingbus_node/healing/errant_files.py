"""Keeps the errant transactions that a rewind undoes: in the archive, or else on a majority of the nodes.

A file's ID is the start of its SHA-256, so every copy can be checked. `Metadata.saved_errant` lists the files, but
their contents never enter the log. Between nodes, a request is a line with ``store ID SIZE`` and then the file, which
is answered by a line with the error or ``ok``; or a line with ``fetch ID``, which is answered by the file.
"""

import contextlib
import hashlib
import logging
import re
import shutil
import socket
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from kingbus_node.api.failover import MAX_ERRANT_BYTES, SavedErrant, errant_id
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.config.schema import Config
from kingbus_node.raft.errors import RaftError
from kingbus_node.store.durable import fsync_directory
from kingbus_node.store.errors import StoreError
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.store.source_variables import encrypts_binlog
from kingbus_node.util import runtime
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.files import exists, is_file, whole_file
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.threads import Background

if TYPE_CHECKING:  # only a node with an archive imports it
    from kingbus_node.archive.client import ArchiveClient

logger = logging.getLogger(__name__)

MAX_AGE: Final = 30 * 86400
MAX_LISTED: Final = 50

_MAX_GTIDS: Final = 200  # characters in the metadata
_STREAM: Final = "errant"
_ID: Final = re.compile(r"[0-9a-f]{12}")
_CHUNK: Final = 1 << 20
_MAX_LINE: Final = 1000
_CONNECT_TIMEOUT: Final = 3.0
_IO_TIMEOUT: Final = 15.0
_PRUNE_INTERVAL: Final = 3600.0


def with_saved(metadata: Metadata, saved: SavedErrant) -> Changes:
    """Return the change that lists a new file. Beyond the limits, it drops the oldest ones that await no decision."""
    saved = replace(saved, gtids=saved.gtids[:_MAX_GTIDS])
    newest = [saved, *(one for one in reversed(metadata.saved_errant) if one.id != saved.id)]
    totals = accumulate(0 if one.archive else one.bytes for one in newest)
    kept = [
        one
        for number, (one, total) in enumerate(zip(newest, totals, strict=True))
        if one.awaits_decision or (number < MAX_LISTED and (one.archive or total <= MAX_ERRANT_BYTES))
    ]
    return Metadata.saved_errant.to(kept[::-1])


def without_expired(metadata: Metadata, now: float) -> Changes:
    kept = [one for one in metadata.saved_errant if now - one.time < MAX_AGE or one.awaits_decision]
    return Metadata.saved_errant.to(kept)


def with_dismissed(metadata: Metadata, file_id: str) -> Changes:
    """Return the change that ends the alert about a file. Raises CommandRejected."""
    if all(one.id != file_id for one in metadata.saved_errant):
        raise _unknown(file_id)
    return Metadata.saved_errant.to(
        [replace(one, dismissed=True) if one.id == file_id else one for one in metadata.saved_errant]
    )


def _unknown(file_id: str, problems: Sequence[Text] = ()) -> CommandRejected:
    if problems:
        text = Message(f"cannot fetch the errant transactions {file_id}: ", Message.join("; ", problems))
        return CommandRejected(text, Rejection.UNAVAILABLE, advice="Try again when that is solved")
    advice = Message("see ", suggest("source errant list"))
    return CommandRejected(f"there are no saved errant transactions {file_id!r}", Rejection.NOT_FOUND, advice=advice)


def _chunks(file: BinaryIO) -> Iterator[bytes]:
    with file:
        yield from iter(partial(file.read, _CHUNK), b"")


class ErrantFiles(Background):
    """This node's access to the files. Thread-safe. Call `start` and `stop` once."""

    def __init__(
        self, config: Config, cluster: Cluster, archive: ArchiveClient | None, metadata: Callable[[], Metadata]
    ) -> None:
        self._metadata = metadata
        self._directory = config.node.data_dir / "errant"
        self._min_free = config.storage.min_free_bytes
        self._cluster = cluster
        self._archive = archive
        self._has_archive_key = config.archive.encryption.key_file is not None
        super().__init__("errant-files", stop_timeout=0)
        cluster.serve_streams(_STREAM, self._serve)

    def empty_workspace(self) -> Path:
        """Return a directory for the temporary files of one rewind. Raises OSError."""
        workspace = self._create_directory() / "work"
        shutil.rmtree(workspace, ignore_errors=True)
        workspace.mkdir()
        return workspace

    @contextlib.contextmanager
    def temporary_file(self) -> Iterator[Path]:
        """Yield an empty file for a transfer. Raises OSError."""
        with tempfile.NamedTemporaryFile(dir=self._create_directory(), prefix=".", delete_on_close=False) as file:
            yield Path(file.name)

    def _create_directory(self) -> Path:
        self._directory.mkdir(0o700, exist_ok=True)
        fsync_directory(self._directory.parent)
        return self._directory

    def _path(self, file_id: str) -> Path:
        return self._directory / f"{file_id}.binlog"

    # Keeping

    def keep(self, path: Path) -> tuple[str, str | None, list[str]]:
        """Copy a file to where it outlasts this node, and delete it. Return its ID, and the archive's URL or the names
        of the nodes. Raises CommandRejected and OSError.
        """
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(path.unlink)
            file_id = errant_id(cleanup.enter_context(path.open("rb")))
            problems: list[Text] = []
            if self._archive is not None and (self._has_archive_key or not encrypts_binlog(self._metadata())):
                try:
                    self._archive.store_errant(file_id, path)
                except StoreError as error:  # the source must not stay unprotected because the archive is down
                    logger.warning("cannot save errant transactions in the archive, so the nodes keep them: %s", error)
                    problems.append(Message(error))
                else:
                    return file_id, self._archive.url, []
            return file_id, None, self._copy_to_majority(file_id, path, problems)

    def _copy_to_majority(self, file_id: str, path: Path, problems: list[Text]) -> list[str]:
        voters = sorted((one for one in self._cluster.members() if one.role != "learner"), key=lambda one: one.name)
        with ThreadPoolExecutor(len(voters), "errant-copy") as threads:
            errors = list(threads.map(partial(self._copy, file_id, path), voters))
        names = [member.name for member, error in zip(voters, errors, strict=True) if not error]
        if 2 * len(names) > len(voters):
            return names
        problems += [Message(f"{member.name}: ", error) for member, error in zip(voters, errors, strict=True) if error]
        text = "cannot save its errant transactions on a majority of the nodes, so none was undone"
        raise CommandRejected(Message(f"{text} (", Message.join("; ", problems), ")"))

    def _copy(self, file_id: str, path: Path, member: MemberStatus) -> Text:
        """Store a file on a node. Return why that failed, or ''."""
        if not member.reachable:
            return "it is unreachable"
        try:
            with path.open("rb") as file:
                size = path.stat().st_size
                if member.address == self._cluster.address:
                    self._store(file_id, file, size)
                    return ""
                with self._request(member, f"store {file_id} {size}") as (connection, response):
                    with contextlib.suppress(ConnectionError):  # the response may say why the node has hung up
                        for chunk in _chunks(file):
                            connection.sendall(chunk)
                    line = response.readline(_MAX_LINE).decode(errors="replace").strip()
        except (OSError, RaftError) as error:
            return Message(error)
        return "" if line == "ok" else line or "it has closed the connection"

    def _store(self, file_id: str, contents: BinaryIO, size: int) -> None:
        """Write the next `size` bytes of `contents` durably. Raises OSError."""
        if size > MAX_ERRANT_BYTES or shutil.disk_usage(self._create_directory()).free - size < self._min_free:
            raise OSError(f"it has no room for {size:,} bytes")
        with whole_file(self._path(file_id)) as file:
            digest = hashlib.sha256()
            while chunk := contents.read(min(_CHUNK, size - file.tell())):
                digest.update(chunk)
                file.write(chunk)
            if not digest.hexdigest().startswith(file_id):
                raise OSError("the file did not arrive whole")
        fsync_directory(self._directory)
        self.prune(runtime.time())

    def prune(self, now: float) -> None:
        """Delete this node's oldest files beyond `MAX_AGE` and `MAX_ERRANT_BYTES`, unless they await a decision."""
        awaited = {self._path(one.id) for one in self._metadata().saved_errant if one.awaits_decision}
        with contextlib.suppress(OSError):  # there is no directory yet, or another thread is pruning
            files = [(path, path.stat()) for path in self._directory.iterdir() if is_file(path)]
            total = 0
            for path, stat in sorted(files, key=lambda file: -file[1].st_mtime):
                if not path.name.startswith("."):  # a temporary file displaces none
                    total += stat.st_size
                if path not in awaited and (total > MAX_ERRANT_BYTES or now - stat.st_mtime >= MAX_AGE):
                    path.unlink()

    def _run(self) -> None:
        while not self._stopping.wait(_PRUNE_INTERVAL):
            self.prune(runtime.time())

    # Fetching

    def read(self, file_id: str) -> Iterator[bytes]:
        """Return a file in chunks, from the first place that has an intact copy. Raises CommandRejected, before the
        first chunk.
        """
        if not _ID.fullmatch(file_id):
            raise _unknown(file_id)
        problems: list[Text] = []
        members = sorted(self._cluster.members(), key=lambda member: not member.reachable)
        places: list[tuple[str, Callable[[str, Path], None]]]
        places = [(member.name, partial(self._from_node, member)) for member in members]
        if self._archive is not None:
            places.append(("the archive", self._archive.fetch_errant))
        for name, fetch in places:
            try:
                with self.temporary_file() as path:
                    fetch(file_id, path)
                    if not path.stat().st_size:
                        continue
                    if errant_id(copy := path.open("rb")) == file_id:
                        return _chunks(copy)
                    copy.close()
                    problems.append(f"{name}: its copy is damaged")
            except (OSError, RaftError, StoreError) as error:
                problems.append(Message(f"{name}: ", error))
        raise _unknown(file_id, problems)

    def _from_node(self, member: MemberStatus, file_id: str, path: Path) -> None:
        if member.address == self._cluster.address:
            with contextlib.suppress(FileNotFoundError):
                shutil.copyfile(self._path(file_id), path)
            return
        with self._request(member, f"fetch {file_id}") as (_, response), path.open("wb") as file:
            shutil.copyfileobj(response, file)

    # Between nodes

    @contextlib.contextmanager
    def _request(self, member: MemberStatus, line: str) -> Iterator[tuple[socket.socket, BinaryIO]]:
        with self._cluster.open_stream(member.address, _STREAM, runtime.monotonic() + _CONNECT_TIMEOUT) as connection:
            connection.settimeout(_IO_TIMEOUT)
            connection.sendall(f"{line}\n".encode())
            with connection.makefile("rb") as response:
                yield connection, response

    def _serve(self, connection: socket.socket, _peer: Hello) -> None:
        connection.settimeout(_IO_TIMEOUT)
        with connection.makefile("rb") as request:
            match request.readline(_MAX_LINE).decode(errors="replace").split():
                case ["fetch", file_id] if _ID.fullmatch(file_id) and exists(self._path(file_id)):
                    for chunk in _chunks(self._path(file_id).open("rb")):
                        connection.sendall(chunk)
                case ["store", file_id, size] if _ID.fullmatch(file_id) and size.isdecimal():
                    try:
                        self._store(file_id, request, int(size))
                    except OSError as error:
                        connection.sendall(f"{error}\n".encode())
                    else:
                        connection.sendall(b"ok\n")
