"""The object store: what Kingbus asks of it, and its errors in words for people.

A store has to refuse a second object of the same name. One that takes it would let two leaders, or two clusters that
were made from one another, write over what the other has stored; so that is tried before anything is believed.
"""

from __future__ import annotations

import configparser
import heapq
import os
import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import obstore
from obstore.exceptions import (
    AlreadyExistsError,
    BaseError,
    PreconditionError,
)
from obstore.store import LocalStore, S3Store

from kingbus_node.config import ArchiveSettings
from kingbus_node.store.durable import fsync_directory
from kingbus_node.store.errors import StoreError

if TYPE_CHECKING:
    from obstore.store import S3Config, S3Credential

PAGE: Final = 1000
"""Names that a store tells in one answer."""
_NUMBER: Final = re.compile(r"0[0-8][0-9]{18}")
_CONNECT: Final = "5s"
_TIMEOUT: Final = "60s"
"""For one request: 16 MiB go in that time at 300 kB/s."""
_PROBE: Final = "probe"
_NO_KEY: Final = "NoSuchKey"
_EMPTY: Final = "InvalidRange"
_XML: Final = re.compile(r"<Code>(?P<code>[^<]*)</Code>(?:.*?<Message>(?P<message>[^<]*)</Message>)?", re.DOTALL)
_NOISE: Final = re.compile(r"\?\S+| in \d[\d.]*[a-zµ]+|, after \d+ retries, max_retries: .*?(?= - )")
"""What is in an address behind its path, and what is another one each time."""


class BucketError(StoreError):
    """The store did not do what was asked."""


class NoObjectError(StoreError):
    """There is no object of that name."""


class Bucket:
    """Objects by name, below the prefix of ``archive.url``. For any thread; nothing is cached."""

    def __init__(self, settings: ArchiveSettings) -> None:
        """BucketError for settings that make no sense. Nobody is asked yet."""
        self.url = settings.url or ""
        url = urlsplit(self.url)
        self._folder = Path(url.path) if url.scheme == "file" else None
        self._store: S3Store | LocalStore = _store_of(settings)

    def create(self, name: str, data: bytes) -> bool:
        """Stores a new object. False: there is one of that name already, perhaps by this very request, whose answer was
        lost. BucketError; OSError in a folder.
        """
        if self._folder is not None:
            return _create_file(self._folder / name, data)
        try:
            obstore.put(self._store, name, data, mode="create", use_multipart=False)
        except (AlreadyExistsError, PreconditionError):
            return False
        except BaseError as error:
            raise self._error("store", error) from error
        return True

    def read(self, name: str, end: int) -> bytes:
        """What an object has up to byte `end`: how long it is, somebody else may have chosen. NoObjectError,
        BucketError.
        """
        try:
            if self._folder is not None:
                with (self._folder / name).open("rb") as file:
                    return file.read(end)
            return bytes(obstore.get_range(self._store, name, start=0, end=end))
        except FileNotFoundError as error:
            if self._folder is None and _NO_KEY not in str(error):  # somebody else's 404, on the way to the store
                raise BucketError(f"{self.url} is not found: {_plain(str(error))}") from error
            raise NoObjectError(f"there is no {name} in {self.url}") from error
        except BaseError as error:
            if _EMPTY in str(error):
                return b""
            raise self._error("read", error) from error

    def numbers(self, folder: str, after: int) -> list[int]:
        """Of the objects in a folder whose names are 20 digits the first `PAGE` behind `after`, rising. BucketError."""
        last = f"{after:020d}"
        try:
            if self._folder is not None:  # a file system has no order
                with os.scandir(self._folder / folder) as files:
                    later = (one.name for one in files if one.name > last)
                    return [*map(int, heapq.nsmallest(PAGE, filter(_NUMBER.fullmatch, later)))]
            pages = obstore.list(self._store, f"{folder}/", offset=f"{folder}/{last}", chunk_size=PAGE)
            names = (str(one["path"]).removeprefix(f"{folder}/") for page in pages for one in page)
            found = [*map(int, islice(filter(_NUMBER.fullmatch, names), PAGE))]
        except FileNotFoundError as error:
            if self._folder is None:
                raise BucketError(f"{self.url} is not found: {_plain(str(error))}") from error
            return []
        except BaseError as error:
            raise self._error("list", error) from error
        if found != sorted({one for one in found if one > after}):
            raise BucketError(f"{self.url} lists objects in no order: expected a bucket for general purposes")
        return found

    def folders(self) -> Sequence[str]:
        """Those that objects lie in. BucketError."""
        try:
            found = obstore.list_with_delimiter(self._store)["common_prefixes"]
        except BaseError as error:
            raise self._error("list", error) from error
        return sorted(str(one).strip("/") for one in found if str(one).strip("/") != _PROBE)

    def probe(self) -> None:
        """Finds out whether the store refuses a second object of the same name. BucketError."""
        name = f"{_PROBE}/{os.urandom(8).hex()}"
        self.create(name, b"Kingbus asks: does this store refuse a second object of this name?")
        self.read(name, 1)  # "it exists" may be the echo of a lost answer, or a conflict in which nothing was stored
        twice = self.create(name, b"It does not.")
        self.delete(name)
        if twice:
            raise BucketError(
                f"{self.url} takes a second object of the same name, and forgets the first: expected a store that "
                "knows If-None-Match, as S3, MinIO, Ceph and SeaweedFS do in their present releases"
            )

    def delete(self, name: str) -> None:
        """Removes an object, if there is one and this may be done: only what was stored to try something."""
        try:
            obstore.delete(self._store, name)
        except (BaseError, FileNotFoundError):
            return

    def _error(self, doing: str, error: BaseError) -> BucketError:
        return BucketError(f"{self.url} does not {doing} what it should: {_plain(str(error))}")


def _plain(text: str) -> str:
    """What the store, or the way to it, has said, without what is only for who wrote the client."""
    found = _XML.search(text)
    if found:
        return ": ".join(part for part in (found["code"], found["message"]) if part)
    return _NOISE.sub("", text.partition("\n")[0])[:300]


def _create_file(path: Path, data: bytes) -> bool:
    """It gets its name when all of it is durable: whoever finds that gives up the original."""
    path.parent.mkdir(exist_ok=True)
    work = path.with_name(f".{os.urandom(8).hex()}")
    try:
        with work.open("xb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        path.hardlink_to(work)
    except FileExistsError:
        return False
    finally:
        work.unlink(missing_ok=True)
        fsync_directory(path.parent)
        fsync_directory(path.parent.parent)
    return True


def _store_of(settings: ArchiveSettings) -> S3Store | LocalStore:
    url = urlsplit(settings.url or "")
    prefix = url.path.strip("/")
    if url.scheme == "file":
        if not Path(url.path).is_dir():
            raise BucketError(f"archive.url {settings.url}: there is no such folder: is its file system mounted?")
        return LocalStore(url.path)
    config: S3Config = {"region": settings.region or "us-east-1", "checksum_algorithm": "sha256"}
    file = settings.credentials_file
    if file is not None:
        _credentials(file)
    if settings.endpoint is not None:
        config["endpoint"] = settings.endpoint
    try:
        return S3Store(
            url.netloc,
            prefix=prefix or None,
            config=config,
            credential_provider=None if file is None else lambda: _credentials(file),
            client_options={"allow_http": True, "connect_timeout": _CONNECT, "timeout": _TIMEOUT},
            retry_config={"max_retries": 2, "retry_timeout": timedelta(seconds=60)},
        )
    except BaseError as error:
        raise BucketError(f"archive.url {settings.url} cannot be used: {_plain(str(error))}") from error


def _credentials(path: Path) -> S3Credential:
    """Of a file as the tools of AWS have it. They end at once, so that each request asks anew: the file may change."""
    parser = configparser.ConfigParser(interpolation=None)
    try:
        parser.read_string(path.read_text())
        profile = parser["default"]
        return {
            "access_key_id": profile["aws_access_key_id"],
            "secret_access_key": profile["aws_secret_access_key"],
            "token": profile.get("aws_session_token"),
            "expires_at": datetime.now(UTC),
        }
    except OSError as error:
        raise BucketError(f"archive.credentials_file {path} cannot be read: {error.strerror}") from error
    except (configparser.Error, KeyError, UnicodeError):
        raise BucketError(
            f"archive.credentials_file {path}: expected a section [default] with aws_access_key_id and "
            "aws_secret_access_key"
        ) from None
