"""The object store client. The store must refuse to overwrite an object, or two leaders, or a cluster and its copy,
could overwrite each other's. `Bucket.probe` tests this before anything is uploaded.
"""

import heapq
import logging
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import dropwhile, islice
from operator import attrgetter
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, PreconditionError

from kingbus_node.archive.store_errors import BucketError as BucketError
from kingbus_node.archive.store_errors import OutageError, describe, error_code, is_outage
from kingbus_node.archive.stores import Store, create_store, files_of, store_name
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.store.durable import fsync_directory
from kingbus_node.store.errors import StoreError
from kingbus_node.util.files import DIRECTORY_MODE, FILE_MODE, exists, whole_file
from kingbus_node.util.reloading import ReloadingFile

logger = logging.getLogger(__name__)

PAGE: Final = 1000  # object names per listing request
_DELETE_BATCH: Final = 1000  # the most names that S3 takes in one request
_NUMBER: Final = re.compile(r"0[0-8][0-9]{18}")
_PROBE: Final = "probe"
_NOT_ARCHIVES: Final = frozenset((_PROBE, "backups", "backup-parts", "errant"))
_NO_KEY: Final = ("NoSuchKey", "BlobNotFound")
_EMPTY: Final = "InvalidRange"
_COLD: Final = ("InvalidObjectState", "BlobArchived", "BlobBeingRehydrated")  # Google's classes are all readable
_THAW: Final = {"s3": "aws s3api restore-object", "az": "az storage blob set-tier"}
_answered_urls: Final[set[str]] = set()
"""The archives for which this process has had credentials. A long job opens several clients, each with its token."""


def thaw_command(url: str) -> str:
    """Return the provider's command that makes a cold object readable."""
    return _THAW.get(urlsplit(url).scheme, _THAW["s3"])


class ColdObjectError(BucketError):
    """An object is in a storage class that cannot be read until the object is thawed, such as S3 Glacier."""

    def __init__(self, url: str, name: str) -> None:
        self.name = name
        self.location = f"{url.rstrip('/')}/{name}"
        self.thaw_command = thaw_command(url)
        super().__init__(f"{self.location} is in cold storage: thaw it with `{self.thaw_command}`")

    @property
    def first(self) -> int:
        """The index of the first log entry that the object holds."""
        return int(self.name.rpartition("/")[2])


class NoObjectError(StoreError):
    """The object does not exist."""


class Bucket:
    """The objects under the prefix of ``archive.url``. Thread-safe; nothing is cached."""

    def __init__(self, settings: ArchiveSettings) -> None:
        """Create the client without contacting the store. Raises BucketError for invalid settings."""
        self.url = settings.url or ""
        url = urlsplit(self.url)
        self._directory = Path(url.path) if url.scheme == "file" else None
        self._scheme = url.scheme
        self._endpoint = store_name(settings)
        self._client = ReloadingFile(
            files_of(settings), lambda: create_store(settings), BucketError, "the archive's client", logger
        )

    @property
    def path(self) -> Path | None:
        """The directory of a ``file://`` archive; None for an object store."""
        return self._directory

    @property
    def has_cold_classes(self) -> bool:
        """Whether this kind of store has classes whose objects must be thawed."""
        return self._scheme in _THAW

    @property
    def _store(self) -> Store:
        return self._client.get()

    def create(self, name: str, data: bytes) -> bool:
        """Create an object. Return False if it already exists, which may be due to an earlier try of this very request.
        Raises BucketError, OSError.
        """
        if self._directory is not None:
            return _create_file(self._directory, name, data)
        try:
            obstore.put(self._store, name, data, mode="create", use_multipart=False)
        except AlreadyExistsError, PreconditionError:
            return False
        except (BaseError, OSError) as error:  # the client raises FileNotFoundError for every 404
            raise self._error("write to", error) from error
        _answered_urls.add(self.url)
        return True

    def read(self, name: str, end: int) -> bytes:
        """Return an object's first `end` bytes at most: its size is not trusted. Raises NoObjectError, BucketError."""
        try:
            if self._directory is not None:
                with (self._directory / name).open("rb") as file:
                    return file.read(end)
            data = bytes(obstore.get_range(self._store, name, start=0, end=end))
        except FileNotFoundError as error:
            if self._directory is None and error_code(error) not in _NO_KEY:  # no such bucket, or a proxy's 404
                raise self._error("read from", error) from error
            raise NoObjectError(f"object {name} does not exist in {self.url}") from error
        except BaseError as error:
            if error_code(error) == _EMPTY:
                return b""
            if error_code(error) in _COLD:
                raise ColdObjectError(self.url, name) from error
            raise self._error("read from", error) from error
        _answered_urls.add(self.url)
        return data

    def list_indexes(self, directory: str, after: int) -> list[int]:
        """Return the first indexes of up to `PAGE` objects that start after `after`, ascending. Raises BucketError."""
        last = f"{after:020d}"
        if self._directory is not None:
            return heapq.nsmallest(PAGE, (first for first in self.scan_indexes(directory) if first > after))
        try:
            pages = obstore.list(self._store, f"{directory}/", offset=f"{directory}/{last}", chunk_size=PAGE)
            names = (str(item["path"]).removeprefix(f"{directory}/") for page in pages for item in page)
            numbers = map(int, filter(_NUMBER.fullmatch, names))
            # Azurite ignores the offset. An object that is out of order after these is still noticed below.
            found = [*islice(dropwhile(lambda first: self._scheme == "az" and first <= after, numbers), PAGE)]
        except (BaseError, FileNotFoundError) as error:
            raise self._error("list", error) from error
        _answered_urls.add(self.url)
        if found != sorted({item for item in found if item > after}):
            # With versioning, SeaweedFS 4.09 repeats the offset. Do not tolerate that: it also lists no objects that
            # follow many deleted ones.
            raise BucketError(
                f"{self.url} does not list objects in order: use a general purpose bucket. On SeaweedFS, use a bucket "
                "without versioning"
            )
        return found

    def scan_indexes(self, directory: str) -> Iterator[int]:
        """Yield the first indexes of all objects of a ``file://`` archive, unsorted. Raises OSError."""
        assert self._directory is not None
        with suppress(FileNotFoundError), os.scandir(self._directory / directory) as files:
            yield from map(int, filter(_NUMBER.fullmatch, map(attrgetter("name"), files)))

    def names(self, directory: str, prefix: str = "") -> Iterator[tuple[str, float]]:
        """Yield the name and Unix modification time of each object in `directory` whose name extends `prefix`, in any
        order. Raises BucketError.
        """
        if self._directory is not None:
            try:
                yield from _files(self._directory / directory, prefix)
            except OSError as error:
                raise self._error("list", error) from error
            return
        start = f"{directory}/{prefix}"
        for path, modified in self._paths_after(directory, start if prefix else ""):
            if path > start and not path.startswith(start):
                return
            if path.startswith(start) and "/" not in (name := path.removeprefix(f"{directory}/")):
                yield name, modified

    def count(self, names: Sequence[str]) -> int:
        """Return how many of these objects exist. They are neighbours in one directory, in ascending order, so that one
        request finds `PAGE` of them. Raises BucketError, OSError.
        """
        if self._directory is not None:
            return sum(exists(self._directory / name) for name in names)
        missing = set(names)
        for path, _ in self._paths_after(names[0].rpartition("/")[0], names[0][:-1]):
            missing.discard(path)
            if path >= names[-1]:
                break
        return len(names) - len(missing)

    def _paths_after(self, directory: str, after: str) -> Iterator[tuple[str, float]]:
        while True:  # one request for each page: SeaweedFS's own continuation can end early, or repeat a page
            found = self._list_page(directory, after)
            yield from found
            if len(found) < PAGE:
                return
            after = found[-1][0]

    def _list_page(self, directory: str, after: str) -> list[tuple[str, float]]:
        """Return the path and modification time of up to `PAGE` objects whose paths follow `after`."""
        try:
            pages = obstore.list(self._store, f"{directory}/", offset=after or None, chunk_size=PAGE)
            found = islice((item for page in pages for item in page if item["path"] > after), PAGE)
            listed = [(item["path"], item["last_modified"].timestamp()) for item in found]
        except (BaseError, OSError) as error:
            raise self._error("list", error) from error
        _answered_urls.add(self.url)
        return listed

    def directories(self) -> Sequence[str]:
        """Return the top-level directories that can hold binlogs. Raises BucketError."""
        try:
            found = obstore.list_with_delimiter(self._store)["common_prefixes"]
        except (BaseError, OSError) as error:
            raise self._error("list", error) from error
        _answered_urls.add(self.url)
        return sorted(str(item).strip("/") for item in found if str(item).strip("/") not in _NOT_ARCHIVES)

    def probe(self) -> None:
        """Check that the store refuses to overwrite an object. Raises BucketError."""
        name = f"{_PROBE}/{os.urandom(8).hex()}"
        self.create(name, b"Kingbus asks: does this store refuse a second object of this name?")
        self.read(name, 1)  # "already exists" can also mean a lost response, or a conflict that stored nothing
        overwritten = self.create(name, b"It does not.")
        with suppress(BucketError):  # the account may lack the permission
            self.remove(name)
        if overwritten:
            raise BucketError(
                f"{self.url} ignores conditional writes and overwrites existing objects: use a store that "
                "supports If-None-Match, such as S3 or a current release of MinIO, Ceph or SeaweedFS"
            )

    def remove(self, name: str) -> None:
        """Delete an object if it exists. Raises BucketError."""
        self._remove_batch([name])

    def remove_all(self, names: Iterable[str]) -> int:
        """Delete those of the objects that exist, and return the number of names. Raises BucketError.

        A batch is sent only after the previous one has succeeded. Of a batch that fails, any objects may remain.
        """
        rest = iter(names)
        count = 0
        while batch := [*islice(rest, _DELETE_BATCH if self._directory is None else 1)]:
            self._remove_batch(batch)
            count += len(batch)
        return count

    def _remove_batch(self, names: Sequence[str]) -> None:
        try:
            obstore.delete(self._store, names)
        except FileNotFoundError as error:
            if len(names) > 1:  # the clients of Azure and Google give up at the first object that is missing
                for name in names:
                    self.remove(name)
                return
            with suppress(NoObjectError):
                self.read(names[0], 1)  # Azure sends no error code that tells a missing object from a missing bucket
                raise self._error("delete from", error) from error
        except (BaseError, OSError) as error:
            raise self._error("delete from", error) from error

    def _error(self, action: str, error: Exception) -> BucketError:
        had_credentials = self.url in _answered_urls
        may_pass = self._directory is None and is_outage(error, had_credentials=had_credentials)
        kind = OutageError if may_pass else BucketError
        cause = describe(error, self._endpoint, self._scheme, had_credentials=had_credentials)
        return kind(f"cannot {action} {self.url}: {cause}")


def _files(directory: Path, prefix: str) -> Iterator[tuple[str, float]]:
    """Yield the name and modification time of each finished file. A missing directory has none."""
    with suppress(FileNotFoundError), os.scandir(directory) as files:
        for item in files:
            if item.name.startswith(prefix) and not item.name.startswith(".") and item.is_file():
                with suppress(FileNotFoundError):  # deleted since it was listed
                    yield item.name, item.stat().st_mtime


def _create_file(archive: Path, name: str, data: bytes) -> bool:
    """Create a file that appears only once it is durable, because a node that sees it may delete its own copy."""
    path = archive / name
    path.parent.mkdir(DIRECTORY_MODE, exist_ok=True)
    try:
        with whole_file(path, FILE_MODE, replace=False) as file:
            if os.geteuid() == 0 and (owner := archive.stat()).st_uid != 0:
                _hand_over(file.fileno(), path.parent, owner)
            file.write(data)
    except FileExistsError:
        return False
    finally:
        fsync_directory(path.parent)
        fsync_directory(path.parent.parent)
    return True


def _hand_over(file: int, directory: Path, owner: os.stat_result) -> None:
    """Give what root creates to the archive's owner alone: the nodes must read it, and a backup has the accounts."""
    with suppress(PermissionError):  # NFS may map root to another user
        os.chown(directory, owner.st_uid, owner.st_gid, follow_symlinks=False)
        os.fchown(file, owner.st_uid, owner.st_gid)
        os.fchmod(file, 0o600)
