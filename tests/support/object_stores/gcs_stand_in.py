"""A stand-in for the requests of Google Cloud Storage's XML API that Kingbus makes.

The emulator fake-gcs-server cannot serve: it has neither that API's upload nor its precondition header.
"""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

BUCKET = "bin_logs"
_DETAILS = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
_PAGE = 3  # small, so that every listing has pages


def new_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


def key_file(key: rsa.RSAPrivateKey) -> str:
    """Return the JSON key of a service account."""
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    account = {"type": "service_account", "client_email": "kingbus@test.invalid", "private_key_id": "1"}
    return json.dumps({**account, "private_key": pem.decode()})


class GcsStandIn(ThreadingHTTPServer):
    """One bucket on loopback, for requests whose token is signed with `key`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.key = new_key()
        self.is_read_only = False
        self.objects: dict[str, bytes] = {}
        self._credentials = directory / "key.json"
        self._credentials.write_text(key_file(self.key))
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()

    def settings(self, **more: object) -> dict[str, object]:
        """Return a node's `archive` section."""
        endpoint = f"http://127.0.0.1:{self.server_port}"
        return {"url": f"gs://{BUCKET}/orders", "endpoint": endpoint, "credentials_file": self._credentials, **more}


class _Handler(BaseHTTPRequestHandler):
    server: GcsStandIn

    def handle_request(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url, objects = urlsplit(self.path), self.server.objects
        bucket, _, name = unquote(url.path[1:]).partition("/")
        if not self._is_signed():
            self._fail(401, "AuthenticationRequired")
        elif bucket != BUCKET:
            self._fail(404, "NoSuchBucket")
        elif self.command != "GET" and self.server.is_read_only:
            self._fail(403, "AccessDenied")
        elif not name:
            self._list(dict(parse_qsl(url.query)))
        elif self.command == "PUT" and name in objects and self.headers["x-goog-if-generation-match"] == "0":
            self._fail(412, "PreconditionFailed")
        elif self.command == "PUT":
            objects[name] = body
            self._send(200)
        elif name not in objects:
            self._fail(404, "NoSuchKey")
        elif self.command == "DELETE":
            del objects[name]
            self._send(204)
        elif data := objects[name][: int(self.headers["Range"].removeprefix("bytes=0-")) + 1]:
            self._send(206, data, {"Content-Range": f"bytes 0-{len(data) - 1}/{len(objects[name])}"})
        else:
            self._fail(416, "InvalidRange")

    do_GET = do_PUT = do_DELETE = handle_request  # noqa: N815

    def _is_signed(self) -> bool:
        signed, _, signature = self.headers.get("Authorization", "").removeprefix("Bearer ").rpartition(".")
        try:
            decoded = base64.urlsafe_b64decode(signature + "==")
            self.server.key.public_key().verify(decoded, signed.encode(), padding.PKCS1v15(), hashes.SHA256())
        except InvalidSignature:
            return False
        return True

    def _list(self, query: dict[str, str]) -> None:
        prefix, after = query.get("prefix", ""), query.get("continuation-token") or query.get("start-after", "")
        names = {name for name in self.server.objects if name.startswith(prefix)}
        if "delimiter" in query:
            names = {prefix + "".join(name.removeprefix(prefix).partition("/")[:2]) for name in names}
        later = sorted(name for name in names if name > after)
        text = "".join(
            f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"
            if name.endswith("/")
            else f"<Contents><Key>{name}</Key>{_DETAILS}</Contents>"
            for name in later[:_PAGE]
        )
        if len(later) > _PAGE:
            text += f"<NextContinuationToken>{later[_PAGE - 1]}</NextContinuationToken>"
        self._send(200, f"<ListBucketResult>{text}</ListBucketResult>".encode())

    def _fail(self, status: int, code: str) -> None:
        self._send(status, f"<Error><Code>{code}</Code><Message>Refused.</Message></Error>".encode())

    def _send(self, status: int, body: bytes = b"", headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        common = {"Content-Length": str(len(body)), "ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        for name, value in (common | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments: object) -> None:
        """Log nothing."""
