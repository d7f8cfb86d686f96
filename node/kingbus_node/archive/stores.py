"""Builds the client of each kind of object store from the settings, the credentials file and the environment."""

import base64
import configparser
import json
import os
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from obstore.exceptions import BaseError
from obstore.store import AzureStore, GCSStore, LocalStore, S3Store

from kingbus_node.archive.store_errors import BucketError, describe
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.util.files import is_dir
from kingbus_node.util.text_files import read_text

if TYPE_CHECKING:
    from obstore.store import AzureConfig, ClientConfig, GCSConfig, RetryConfig, S3Config, S3Credential

Store = S3Store | GCSStore | AzureStore | LocalStore

_CONNECT_TIMEOUT: Final = "5s"
_TIMEOUT: Final = "60s"  # timeout of one request: enough for 16 MiB at 300 kB/s
_REGION_VARIABLES: Final = ("AWS_REGION", "AWS_DEFAULT_REGION")
_ENDPOINT_VARIABLES: Final = {
    "s3": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
    "gs": ("GOOGLE_BASE_URL",),
    "az": ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
}
_CLOUDS: Final = {"s3": "Amazon S3", "gs": "Google Cloud Storage", "az": "Azure Blob Storage"}
_ENDPOINT: Final = re.compile(r"https?://(\[[0-9A-Fa-f:.]+\]|[\w.-]+)(:(?P<port>\d{1,5}))?(/[!-~]*)?", re.ASCII)
_AZURE_ACCOUNT: Final = re.compile(r"[a-z0-9]{3,24}")
_AZURE_HOST: Final = re.compile(rf"https?://({_AZURE_ACCOUNT.pattern})\.")


def create_store(settings: ArchiveSettings) -> Store:
    """Create the client for ``archive.url``, without contacting the store. Raises BucketError."""
    url = urlsplit(settings.url or "")
    if url.scheme == "file":
        if not is_dir(Path(url.path)):
            raise BucketError(f"archive.url {settings.url}: no such directory. Is its file system mounted?")
        return LocalStore(url.path)
    bucket = url.netloc
    prefix = url.path.strip("/") or None
    options: ClientConfig = {"allow_http": True, "connect_timeout": _CONNECT_TIMEOUT, "timeout": _TIMEOUT}
    if settings.tls.ca is not None:
        options["root_certificate"] = _read_ca(settings.tls.ca)
    retry: RetryConfig = {"max_retries": 2, "retry_timeout": timedelta(seconds=60)}
    file = settings.credentials_file
    try:
        if url.scheme == "gs":
            google = google_config(settings, os.environ)
            return GCSStore(bucket, prefix=prefix, config=google, client_options=options, retry_config=retry)
        if url.scheme == "az":
            azure = azure_config(settings, os.environ)
            return AzureStore(bucket, prefix=prefix, config=azure, client_options=options, retry_config=retry)
        return S3Store(
            bucket,
            prefix=prefix,
            config=_s3_config(settings, os.environ),
            credential_provider=None if file is None else lambda: read_aws_credentials(file),
            client_options=options,
            retry_config=retry,
        )
    except (BaseError, ValueError) as error:
        raise BucketError(f"cannot use {settings.url}: {describe(error, store_name(settings), url.scheme)}") from error


def files_of(settings: ArchiveSettings) -> list[Path]:
    """Return the files after whose change the client must be created again. S3's rereads its credentials itself."""
    credentials = settings.credentials_file if _scheme(settings) in ("gs", "az") else None
    return [file for file in (credentials, settings.tls.ca) if file is not None]


def store_name(settings: ArchiveSettings) -> str:
    """Return the store's endpoint or the name of its cloud, for messages."""
    return _given_endpoint(settings, os.environ) or _CLOUDS.get(_scheme(settings), "the file system")


def check_credentials(settings: ArchiveSettings) -> None:
    """Check that ``archive.credentials_file`` has the format of its store. Raises BucketError."""
    if settings.credentials_file is not None:
        read = {"gs": _read_google_key, "az": _read_connection_string}.get(_scheme(settings), read_aws_credentials)
        read(settings.credentials_file)


def _s3_config(settings: ArchiveSettings, environ: Mapping[str, str]) -> S3Config:
    check_credentials(settings)
    region = settings.region or _first_set(environ, _REGION_VARIABLES) or "us-east-1"
    config: S3Config = {"region": region, "checksum_algorithm": "sha256"}
    if (endpoint := _endpoint(settings, environ)) is not None:
        # The client prefers the second key, and fills it from AWS_ENDPOINT_URL_S3 unless it is set here.
        config["endpoint"] = config["aws_endpoint_url_s3"] = endpoint
    return config


def google_config(settings: ArchiveSettings, environ: Mapping[str, str]) -> GCSConfig:
    """Return the settings of Google's client. Without a key, it looks for default credentials. Raises BucketError."""
    config: GCSConfig = {}
    if settings.credentials_file is not None:
        config["service_account_key"] = _read_google_key(settings.credentials_file)
    if (endpoint := _endpoint(settings, environ)) is not None:
        config["base_url"] = endpoint.rstrip("/")
    return config


def azure_config(settings: ArchiveSettings, environ: Mapping[str, str]) -> AzureConfig:
    """Return the settings of Azure's client. Without a key, it looks for an identity. Raises BucketError."""
    config = {} if settings.credentials_file is None else _read_connection_string(settings.credentials_file)
    if (settings.endpoint or "endpoint" not in config) and (endpoint := _endpoint(settings, environ)) is not None:
        config["endpoint"] = endpoint
    if "account_name" not in config:
        host = _AZURE_HOST.match(config.get("endpoint", ""))
        account = environ.get("AZURE_STORAGE_ACCOUNT_NAME") or (host[1] if host else "")
        if not _AZURE_ACCOUNT.fullmatch(account):
            raise BucketError(
                f"the storage account of {settings.url} is unknown: set archive.credentials_file, or set "
                "archive.endpoint to https://ACCOUNT.blob.core.windows.net"
            )
        config["account_name"] = account
    config["use_emulator"] = False  # with that variable set, the client would ignore the endpoint
    return config


def _scheme(settings: ArchiveSettings) -> str:
    return urlsplit(settings.url or "").scheme


def _first_set(environ: Mapping[str, str], names: Sequence[str]) -> str | None:
    return next(filter(None, map(environ.get, names)), None)


def _given_endpoint(settings: ArchiveSettings, environ: Mapping[str, str]) -> str | None:
    return settings.endpoint or _first_set(environ, _ENDPOINT_VARIABLES.get(_scheme(settings), ()))


def _endpoint(settings: ArchiveSettings, environ: Mapping[str, str]) -> str | None:
    """Return the configured endpoint, else the environment's; None for the cloud's own. Raises BucketError."""
    endpoint = _given_endpoint(settings, environ)
    if endpoint is not None:
        variable = f"the {'S3' if _scheme(settings) == 's3' else 'store'} endpoint in the environment"
        _check_endpoint(endpoint, "archive.endpoint" if settings.endpoint else variable)
    return endpoint


def _check_endpoint(endpoint: str, origin: str) -> None:
    """Raise BucketError for a malformed URL, on which the client would panic."""
    found = _ENDPOINT.fullmatch(endpoint)
    if found is None or int(found["port"] or 0) >= 1 << 16:
        raise BucketError(f"{origin} is not a valid URL: expected http://HOST[:PORT] or https://HOST[:PORT]")


def _read_ca(path: Path) -> bytes:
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


def read_aws_credentials(path: Path) -> S3Credential:
    """Read AWS credentials, which expire at once so that each request rereads the file. Raises BucketError."""
    parser = configparser.ConfigParser(interpolation=None)
    try:
        parser.read_string(_credentials_text(path))
        profile = parser["default"]
        key, secret = profile["aws_access_key_id"], profile["aws_secret_access_key"]
        token = profile.get("aws_session_token") or None
    except configparser.Error, KeyError:
        raise BucketError(
            f"archive.credentials_file {path}: expected a section [default] with aws_access_key_id and "
            "aws_secret_access_key"
        ) from None
    # An indented line continues the value before it, and the client panics on a line break in a header.
    if not key or not secret or "\n" in f"{key}{secret}{token}":
        raise BucketError(f"archive.credentials_file {path}: expected one value for each key, on the key's line")
    return {"access_key_id": key, "secret_access_key": secret, "token": token, "expires_at": datetime.now(UTC)}


def _read_google_key(path: Path) -> str:
    """Return the fields of a service account's key that the client needs, as JSON. Raises BucketError."""
    from cryptography.hazmat.primitives.serialization import load_pem_private_key  # slow to import

    try:
        key = json.loads(_credentials_text(path))
        fields = {name: str(key[name]) for name in ("client_email", "private_key_id", "private_key")}
        load_pem_private_key(fields["private_key"].encode(), None, unsafe_skip_rsa_key_validation=True)
    except ValueError, KeyError, TypeError:
        raise BucketError(
            f"archive.credentials_file {path}: expected the JSON key of a Google service account, with client_email, "
            "private_key_id and private_key"
        ) from None
    return json.dumps(fields)


def _read_connection_string(path: Path) -> AzureConfig:
    """Read an Azure connection string with an account key or a shared access signature. Raises BucketError."""
    pairs = (part.partition("=") for part in _credentials_text(path).split(";"))
    fields = {name.strip().lower(): value.strip() for name, _, value in pairs}
    account, key, signature = (fields.get(name, "") for name in ("accountname", "accountkey", "sharedaccesssignature"))
    config: AzureConfig
    if _AZURE_ACCOUNT.fullmatch(account) and _is_base64(key):
        config = {"credential_type": "access_key", "account_key": key}
    elif not key and re.fullmatch(r"\??[\w%.:/+=&-]*\bsig=[\w%.:/+=&-]+", signature, re.ASCII):
        config = {"credential_type": "sas_token", "sas_key": signature}
    else:
        raise BucketError(
            f"archive.credentials_file {path}: expected an Azure connection string, with AccountName and AccountKey, "
            "or with BlobEndpoint and SharedAccessSignature"
        )
    if _AZURE_ACCOUNT.fullmatch(account):
        config["account_name"] = account
    endpoint = fields.get("blobendpoint")
    if not endpoint and account and (suffix := fields.get("endpointsuffix")):
        endpoint = f"https://{account}.blob.{suffix}"
    if endpoint:
        _check_endpoint(endpoint, f"the endpoint in archive.credentials_file {path}")
        config["endpoint"] = endpoint
    return config


def _is_base64(text: str) -> bool:
    try:
        return bool(base64.b64decode(text, validate=True))
    except ValueError:
        return False


def _credentials_text(path: Path) -> str:
    try:
        return read_text(path)
    except OSError as error:
        raise BucketError(f"archive.credentials_file {path} cannot be read: {error.strerror}") from error
