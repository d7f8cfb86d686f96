"""The object store client. The store must refuse to overwrite an object, or two leaders, or a cluster and its copy,
could overwrite each other's. `Bucket.probe` tests this before anything is uploaded.
"""

from __future__ import annotations

import configparser
import heapq
import logging
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, PreconditionError
from obstore.store import LocalStore, S3Store

from kingbus_node.archive.s3_errors import describe, error_code
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.store.durable import fsync_directory
from kingbus_node.store.errors import StoreError
from kingbus_node.util.reloading import ReloadingFile
from kingbus_node.util.text_files import read_text

if TYPE_CHECKING:
    from obstore.store import ClientConfig, S3Config, S3Credential

logger = logging.getLogger(__name__)

PAGE: Final = 1000  # object names per listing request
_NUMBER: Final = re.compile(r"0[0-8][0-9]{18}")
_CONNECT_TIMEOUT: Final = "5s"
_TIMEOUT: Final = "60s"  # timeout of one request: enough for 16 MiB at 300 kB/s
_PROBE: Final = "probe"
_NOT_ARCHIVES: Final = frozenset((_PROBE, "backups", "backup-parts"))
_NO_KEY: Final = "NoSuchKey"
_EMPTY: Final = "InvalidRange"
_COLD: Final = "InvalidObjectState"
_REGION_VARIABLES: Final = ("AWS_REGION", "AWS_DEFAULT_REGION")
_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_ENDPOINT: Final = re.compile(r"https?://(\[[0-9A-Fa-f:.]+\]|[\w.-]+)(:(?P<port>\d{1,5}))?(/[!-~]*)?", re.ASCII)


class BucketError(StoreError):
    """A request to the object store failed."""


class ColdObjectError(BucketError):
    """An object is in a storage class that cannot be read until the object is thawed, such as S3 Glacier."""

    def __init__(self, url: str, name: str) -> None:
        self.name = name
        self.location = f"{url}/{name}"
        super().__init__(f"{self.location} is in cold storage ({_COLD}): thaw it with `aws s3api restore-object`")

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
        self._endpoint = _endpoint(settings, os.environ) or "Amazon S3"
        ca = [] if settings.tls.ca is None else [settings.tls.ca]
        self._client = ReloadingFile(ca, lambda: _create_store(settings), BucketError, "archive.tls.ca", logger)

    @property
    def _store(self) -> S3Store | LocalStore:
        return self._client.get()

    def create(self, name: str, data: bytes) -> bool:
        """Create an object. Return False if it already exists, which may be due to an earlier try of this very request.
        Raises BucketError, OSError.
        """
        if self._directory is not None:
            return _create_file(self._directory / name, data)
        try:
            obstore.put(self._store, name, data, mode="create", use_multipart=False)
        except (AlreadyExistsError, PreconditionError):
            return False
        except (BaseError, OSError) as error:  # the client raises FileNotFoundError for every 404
            raise self._error("write to", error) from error
        return True

    def read(self, name: str, end: int) -> bytes:
        """Return an object's first `end` bytes at most: its size is not trusted. Raises NoObjectError, BucketError."""
        try:
            if self._directory is not None:
                with (self._directory / name).open("rb") as file:
                    return file.read(end)
            return bytes(obstore.get_range(self._store, name, start=0, end=end))
        except FileNotFoundError as error:
            if self._directory is None and error_code(error) != _NO_KEY:  # no such bucket, or a proxy's 404
                raise self._error("read from", error) from error
            raise NoObjectError(f"object {name} does not exist in {self.url}") from error
        except BaseError as error:
            if error_code(error) == _EMPTY:
                return b""
            if error_code(error) == _COLD:
                raise ColdObjectError(self.url, name) from error
            raise self._error("read from", error) from error

    def list_indexes(self, directory: str, after: int) -> list[int]:
        """Return the first indexes of up to `PAGE` objects that start after `after`, ascending. Raises BucketError."""
        last = f"{after:020d}"
        try:
            if self._directory is not None:  # a file system lists files unsorted
                with os.scandir(self._directory / directory) as files:
                    later = (item.name for item in files if item.name > last)
                    return [*map(int, heapq.nsmallest(PAGE, filter(_NUMBER.fullmatch, later)))]
            pages = obstore.list(self._store, f"{directory}/", offset=f"{directory}/{last}", chunk_size=PAGE)
            names = (str(item["path"]).removeprefix(f"{directory}/") for page in pages for item in page)
            found = [*map(int, islice(filter(_NUMBER.fullmatch, names), PAGE))]
        except FileNotFoundError as error:
            if self._directory is None:
                raise self._error("list", error) from error
            return []
        except BaseError as error:
            raise self._error("list", error) from error
        if found != sorted({item for item in found if item > after}):
            raise BucketError(f"{self.url} does not list objects in order: use a general purpose bucket")
        return found

    def names(self, directory: str, prefix: str = "") -> Iterator[tuple[str, float]]:
        """Yield the name and Unix modification time of each object in `directory` that starts with `prefix`, in any
        order. Raises BucketError.
        """
        try:
            if self._directory is not None:
                yield from _files(self._directory / directory, prefix)
                return
            for page in obstore.list(self._store, f"{directory}/", chunk_size=PAGE):
                for item in page:
                    name = str(item["path"]).removeprefix(f"{directory}/")
                    if name.startswith(prefix) and "/" not in name:
                        yield name, item["last_modified"].timestamp()
        except (BaseError, OSError) as error:
            raise self._error("list", error) from error

    def directories(self) -> Sequence[str]:
        """Return the top-level directories that can hold binlogs. Raises BucketError."""
        try:
            found = obstore.list_with_delimiter(self._store)["common_prefixes"]
        except (BaseError, OSError) as error:
            raise self._error("list", error) from error
        return sorted(str(item).strip("/") for item in found if str(item).strip("/") not in _NOT_ARCHIVES)

    def probe(self) -> None:
        """Check that the store refuses to overwrite an object. Raises BucketError."""
        name = f"{_PROBE}/{os.urandom(8).hex()}"
        self.create(name, b"Kingbus asks: does this store refuse a second object of this name?")
        self.read(name, 1)  # "already exists" can also mean a lost response, or a conflict that stored nothing
        overwritten = self.create(name, b"It does not.")
        self.delete(name)
        if overwritten:
            raise BucketError(
                f"{self.url} ignores conditional writes and overwrites existing objects: use a store that "
                "supports If-None-Match, such as S3 or a current release of MinIO, Ceph or SeaweedFS"
            )

    def remove(self, name: str) -> None:
        """Delete an object if it exists. Raises BucketError."""
        try:
            obstore.delete(self._store, name)
        except FileNotFoundError as error:
            if self._directory is None and error_code(error) != _NO_KEY:
                raise self._error("delete from", error) from error
        except (BaseError, OSError) as error:
            raise self._error("delete from", error) from error

    def delete(self, name: str) -> None:
        """Delete a probe object, ignoring errors such as a missing permission."""
        with suppress(BucketError):
            self.remove(name)

    def _error(self, action: str, error: Exception) -> BucketError:
        return BucketError(f"cannot {action} {self.url}: {describe(error, self._endpoint)}")


def _files(directory: Path, prefix: str) -> Iterator[tuple[str, float]]:
    """Yield the name and modification time of each finished file. A missing directory has none."""
    with suppress(FileNotFoundError), os.scandir(directory) as files:
        for item in files:
            if item.name.startswith(prefix) and not item.name.startswith(".") and item.is_file():
                with suppress(FileNotFoundError):  # deleted since it was listed
                    yield item.name, item.stat().st_mtime


def _create_file(path: Path, data: bytes) -> bool:
    """Create a file that appears only once it is durable, because a node that sees it may delete its own copy."""
    path.parent.mkdir(exist_ok=True)
    temp = path.with_name(f".{os.urandom(8).hex()}")
    try:
        with temp.open("xb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        path.hardlink_to(temp)
    except FileExistsError:
        return False
    finally:
        temp.unlink(missing_ok=True)
        fsync_directory(path.parent)
        fsync_directory(path.parent.parent)
    return True


def _create_store(settings: ArchiveSettings) -> S3Store | LocalStore:
    url = urlsplit(settings.url or "")
    prefix = url.path.strip("/")
    if url.scheme == "file":
        if not Path(url.path).is_dir():
            raise BucketError(f"archive.url {settings.url}: no such directory. Is its file system mounted?")
        return LocalStore(url.path)
    region = settings.region or _first_set(os.environ, _REGION_VARIABLES) or "us-east-1"
    config: S3Config = {"region": region, "checksum_algorithm": "sha256"}
    file = settings.credentials_file
    if file is not None:
        read_credentials(file)
    if (endpoint := _endpoint(settings, os.environ)) is not None:
        _check_endpoint(endpoint, "archive.endpoint" if settings.endpoint else "the S3 endpoint in the environment")
        # The client prefers the second key, and fills it from AWS_ENDPOINT_URL_S3 unless it is set here.
        config["endpoint"] = config["aws_endpoint_url_s3"] = endpoint
    options: ClientConfig = {"allow_http": True, "connect_timeout": _CONNECT_TIMEOUT, "timeout": _TIMEOUT}
    if settings.tls.ca is not None:
        options["root_certificate"] = read_ca(settings.tls.ca)
    try:
        return S3Store(
            url.netloc,
            prefix=prefix or None,
            config=config,
            credential_provider=None if file is None else lambda: read_credentials(file),
            client_options=options,
            retry_config={"max_retries": 2, "retry_timeout": timedelta(seconds=60)},
        )
    except (BaseError, ValueError) as error:
        raise BucketError(f"cannot use {settings.url}: {describe(error, endpoint or 'Amazon S3')}") from error


def _first_set(environ: Mapping[str, str], names: Sequence[str]) -> str | None:
    return next(filter(None, map(environ.get, names)), None)


def _endpoint(settings: ArchiveSettings, environ: Mapping[str, str]) -> str | None:
    """Return the configured endpoint, else the environment's; None for Amazon's."""
    return settings.endpoint or _first_set(environ, _ENDPOINT_VARIABLES)


def _check_endpoint(endpoint: str, origin: str) -> None:
    """Raise BucketError for a malformed URL, on which the client would panic."""
    found = _ENDPOINT.fullmatch(endpoint)
    if found is None or int(found["port"] or 0) >= 1 << 16:
        raise BucketError(f"{origin} is not a valid URL: expected http://HOST[:PORT] or https://HOST[:PORT]")


def read_ca(path: Path) -> bytes:
    """Return the PEM certificates in ``archive.tls.ca``. Raises BucketError."""
    from cryptography import x509  # slow to import

    try:
        pem = read_text(path).encode()
        x509.load_pem_x509_certificates(pem)
    except OSError as error:
        raise BucketError(f"archive.tls.ca {path} cannot be read: {error.strerror}") from error
    except ValueError:
        raise BucketError(f"archive.tls.ca {path}: expected CA certificates in PEM format") from None
    return pem


def read_credentials(path: Path) -> S3Credential:
    """Read AWS credentials, which expire at once so that each request rereads the file. Raises BucketError."""
    parser = configparser.ConfigParser(interpolation=None)
    try:
        parser.read_string(read_text(path))
        profile = parser["default"]
        key, secret = profile["aws_access_key_id"], profile["aws_secret_access_key"]
        token = profile.get("aws_session_token") or None
    except OSError as error:
        raise BucketError(f"archive.credentials_file {path} cannot be read: {error.strerror}") from error
    except (configparser.Error, KeyError):
        raise BucketError(
            f"archive.credentials_file {path}: expected a section [default] with aws_access_key_id and "
            "aws_secret_access_key"
        ) from None
    # An indented line continues the value before it, and the client panics on a line break in a header.
    if not key or not secret or "\n" in f"{key}{secret}{token}":
        raise BucketError(f"archive.credentials_file {path}: expected one value for each key, on the key's line")
    return {"access_key_id": key, "secret_access_key": secret, "token": token, "expires_at": datetime.now(UTC)}
