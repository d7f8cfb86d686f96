"""A stand-in for S3 that counts requests, and can serve more objects than a real store could be filled with."""

import heapq
import re
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import islice, takewhile
from pathlib import Path
from typing import Protocol
from urllib.parse import parse_qsl, unquote, urlsplit

_BUCKET = "binlogs"
_PAGE = 1000
_DETAILS = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"


class ComputedObjects(Protocol):
    def names_after(self, after: str) -> Iterator[str]: ...
    def read(self, name: str) -> bytes | None: ...


class CountingStore(ThreadingHTTPServer):
    """One bucket on loopback. It has the `computed` objects, and keeps uploads and deletions in memory."""

    request_queue_size = 64

    def __init__(self, computed: ComputedObjects, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self._computed = computed
        self._changes: dict[str, bytes | None] = {}
        self._lock = threading.Lock()
        self._requests = Counter[str]()
        credentials = directory / "credentials"
        credentials.write_text("[default]\naws_access_key_id = test\naws_secret_access_key = test\n")
        endpoint = f"http://127.0.0.1:{self.server_port}"
        self.settings = {"url": f"s3://{_BUCKET}", "endpoint": endpoint, "credentials_file": str(credentials)}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, request, client_address) -> None:
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)

    def count(self, kind: str) -> None:
        with self._lock:
            self._requests[kind] += 1

    def requests(self) -> Counter[str]:
        """Return the numbers of GET, LIST, PUT and DELETE requests so far."""
        with self._lock:
            return self._requests.copy()

    def read(self, name: str) -> bytes | None:
        return self._changes[name] if name in self._changes else self._computed.read(name)

    def create(self, name: str, data: bytes) -> bool:
        with self._lock:
            if is_new := self.read(name) is None:
                self._changes[name] = data
            return is_new

    def delete(self, name: str) -> None:
        self._changes[name] = None

    def names(self, prefix: str, after: str) -> Iterator[str]:
        after, changes = max(prefix, after), self._changes.copy()
        uploaded = sorted(name for name, data in changes.items() if data is not None and name > after)
        computed = (name for name in self._computed.names_after(after) if name not in changes)
        return takewhile(lambda name: name.startswith(prefix), heapq.merge(uploaded, computed))

    def directories(self) -> Iterator[str]:
        after = ""
        while name := next(self.names("", after), ""):
            directory = name.partition("/")[0]
            yield directory
            after = f"{directory}/~"


class _Handler(BaseHTTPRequestHandler):
    server: CountingStore
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = -1

    def log_message(self, *_) -> None:
        pass

    def do_GET(self) -> None:
        self.server.count("GET" if self._name else "LIST")
        if not self._name:
            items = self._list(dict(parse_qsl(urlsplit(self.path).query)))
            self._reply(200, f"<ListBucketResult>{''.join(items)}</ListBucketResult>".encode())
        elif (data := self.server.read(self._name)) is None:
            self._reply(404, b"<Error><Code>NoSuchKey</Code></Error>")
        else:
            first, last = map(int, re.findall(r"\d+", self.headers["Range"]))
            end = min(last + 1, len(data))
            self._reply(206, data[first:end], ("Content-Range", f"bytes {first}-{end - 1}/{len(data)}"))

    def do_PUT(self) -> None:
        self.server.count("PUT")
        self._reply(200 if self.server.create(self._name, self._read_body()) else 412)

    def do_DELETE(self) -> None:
        self.server.count("DELETE")
        self.server.delete(self._name)
        self._reply(204)

    def do_POST(self) -> None:
        """Answer DeleteObjects."""
        self.server.count("DELETE")
        names = re.findall("<Key>(.*?)</Key>", self._read_body().decode())
        for name in names:
            self.server.delete(name)
        items = "".join(f"<Deleted><Key>{name}</Key></Deleted>" for name in names)
        self._reply(200, f"<DeleteResult>{items}</DeleteResult>".encode())

    @property
    def _name(self) -> str:
        return unquote(urlsplit(self.path).path).removeprefix(f"/{_BUCKET}").lstrip("/")

    def _read_body(self) -> bytes:
        return self.rfile.read(int(self.headers["Content-Length"]))

    def _list(self, query: dict[str, str]) -> list[str]:
        if "delimiter" in query:
            return [f"<CommonPrefixes><Prefix>{name}/</Prefix></CommonPrefixes>" for name in self.server.directories()]
        after = query.get("continuation-token", query.get("start-after", ""))
        names = self.server.names(query.get("prefix", ""), after)
        page = list(islice(names, _PAGE))
        items = [f"<Contents><Key>{name}</Key>{_DETAILS}</Contents>" for name in page]
        if next(names, None) is not None:
            items.append(f"<NextContinuationToken>{page[-1]}</NextContinuationToken>")
        return items

    def _reply(self, status: int, body: bytes = b"", *headers: tuple[str, str]) -> None:
        self.send_response(status)
        for header in (("Content-Length", str(len(body))), ("ETag", '"0"'), *headers):
            self.send_header(*header)
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        self.wfile.write(body)
