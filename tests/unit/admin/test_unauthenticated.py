"""A request without a token causes next to no work, and no traceback."""

import gzip
import http.client
import logging
import socket
import zlib
from compression import zstd
from functools import partial

import pytest
from unit.admin.fakes import FakeNode
from unit.admin.servers import serving


@pytest.fixture
def connection(tmp_path):
    (tmp_path / "token").write_text("s3cret")
    with (
        serving(FakeNode(), tmp_path / "token") as server,
        socket.create_connection(("127.0.0.1", server.address.port), 60) as connected,
    ):
        yield connected


def status_of(connection, request, *headers, body=b""):
    if not any(header.startswith(b"Host:") for header in headers):
        headers = (*headers, b"Host: localhost")
    connection.sendall(b"\r\n".join([request + b" HTTP/1.1", *headers, b"Content-Length: %d" % len(body), b"", body]))
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        response.read()
        return response.status


@pytest.mark.parametrize("encoding", [b"gzip", b"deflate", b"zstd", b"br"])
def test_body_of_a_refused_request_is_not_decompressed(connection, encoding):
    """An attempt to decompress this body would end the connection."""
    assert status_of(connection, b"PUT /v1/source", b"Content-Encoding: " + encoding, body=b"\xff" * 100) == 401
    assert status_of(connection, b"GET /livez") == 200


@pytest.mark.parametrize(
    ("encoding", "compress"),
    [
        (b"gzip", gzip.compress),
        (b"deflate", zlib.compress),
        (b"deflate", partial(zlib.compress, wbits=-15)),
        (b"zstd", zstd.compress),
    ],
)
def test_body_of_an_authorized_request_is_decompressed_up_to_the_limit(connection, encoding, compress):
    headers = b"Authorization: Bearer s3cret", b"Content-Type: application/json", b"Content-Encoding: " + encoding
    assert status_of(connection, b"PUT /v1/source", *headers, body=compress(b'{"unknown": 1}')) == 422
    assert status_of(connection, b"PUT /v1/source", *headers, body=b"\xff" * 100) == 400
    assert status_of(connection, b"PUT /v1/source", *headers, body=compress(b" " * 1_000_000)) == 413


@pytest.mark.parametrize("header", [b"Origin", b"Host", b"Expect", b"Authorization", b"X-Kingbus-User"])
@pytest.mark.parametrize("value", [b"http://[", b"Bearer \xff{0}%ff"])
@pytest.mark.parametrize("request_line", [b"POST /livez", b"POST /v1/source/stop"])
def test_malformed_header_is_refused_without_a_traceback(connection, caplog, request_line, header, value):
    assert status_of(connection, request_line, header + b": " + value) >= 400
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []


@pytest.mark.parametrize(
    "target",
    [b"http://[", b"http://x:y/", b"//[", b"/%ff{0}", b"/route?servers=%ff,[,:", b"/v1/source/primary/%ff[", b"*"],
)
def test_malformed_target_causes_no_traceback(connection, caplog, target):
    assert status_of(connection, b"GET " + target) != 500
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []
