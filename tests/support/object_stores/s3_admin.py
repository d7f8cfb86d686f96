"""The requests of a bucket's administrator that Kingbus's own client lacks: versioning and Object Lock."""

import base64
import hashlib
import hmac
import time
import urllib.request
from urllib.parse import urlsplit

from kingbus_node.archive.stores import read_aws_credentials
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.util.pem import client_context

_VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_RETENTION = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)


def create_versioned_bucket(settings: ArchiveSettings, *, is_locked: bool) -> None:
    signed_request(settings, "PUT", headers={"x-amz-bucket-object-lock-enabled": "true"} if is_locked else {})
    if is_locked:
        signed_request(settings, "PUT", "?object-lock=", _RETENTION)
    else:
        signed_request(settings, "PUT", "?versioning=", _VERSIONING)


def signed_request(
    settings: ArchiveSettings, method: str, rest: str = "", body: str = "", headers: dict[str, str] | None = None
) -> str:
    """Send a request with Signature Version 4. `rest` follows the bucket's name. Raises urllib.error.HTTPError."""
    url = urlsplit(f"{settings.endpoint}/{urlsplit(settings.url).netloc}{rest}")
    assert url.hostname == "127.0.0.1"
    account, data = read_aws_credentials(settings.credentials_file), body.encode()
    now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(data).hexdigest()
    signed = {"host": url.netloc, "x-amz-content-sha256": digest, "x-amz-date": now, **(headers or {})}
    signed |= {"content-md5": base64.b64encode(hashlib.md5(data).digest()).decode(), "content-type": "text/xml"}
    names, lines = ";".join(sorted(signed)), "".join(f"{name}:{signed[name]}\n" for name in sorted(signed))
    canonical = hashlib.sha256(f"{method}\n{url.path}\n{url.query}\n{lines}\n{names}\n{digest}".encode()).hexdigest()
    scope = f"{now[:8]}/{settings.region or 'us-east-1'}/s3/aws4_request"
    key = f"AWS4{account['secret_access_key']}".encode()
    for text in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{canonical}"):
        key = hmac.digest(key, text.encode(), "sha256")
    signed["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={account['access_key_id']}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
    )
    request = urllib.request.Request(url.geturl(), data, signed, method=method)
    context = client_context(settings.tls.ca)
    with urllib.request.urlopen(request, timeout=60, context=context) as response:
        return response.read().decode()
