"""A broken TLS connection must not break the other connections of its thread."""

import contextlib
import socket
import ssl
import threading
from pathlib import Path

import pytest
from support.clusters.certificates import Authority

from kingbus_node.cluster.transport import links
from kingbus_node.cluster.transport.links import Lane
from kingbus_node.dbserver.client import link
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.util.wakeup import Wakeup


def _pair(server: ssl.SSLContext, client: ssl.SSLContext) -> tuple[Lane, ssl.SSLSocket]:
    ours, theirs = socket.socketpair()
    answered: list[ssl.SSLSocket] = []
    thread = threading.Thread(target=lambda: answered.append(server.wrap_socket(theirs, server_side=True)))
    thread.start()
    connection = client.wrap_socket(ours)
    thread.join()
    connection.setblocking(False)
    return Lane(connection, buffer=1 << 16, limit=1 << 16), answered[0]


def test_broken_tls_connection_does_not_affect_others_in_its_thread(tmp_path: Path) -> None:
    """Without the workaround, this fails on CPython 3.13.16 with OpenSSL 3.6."""
    files = Authority(tmp_path).issue("node", ["localhost"])
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(files.cert, files.key)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    (healthy, peer), (broken, gone) = _pair(server, client), _pair(server, client)
    with contextlib.closing(healthy), contextlib.closing(broken), peer:
        assert list(healthy.receive()) == [], "but TLS's own messages, which would hide the mistake"
        gone.close()
        broken.queue([b"anybody there?"])
        with pytest.raises(OSError, match=r"Broken pipe|EOF"):
            broken.flush()

        assert list(healthy.receive()) == [], "it waits"


@pytest.mark.parametrize("module", [links, link], ids=["peer", "source"])
def test_closed_connection_clears_the_openssl_error_queue(module, monkeypatch):
    """The Raft thread reads both kinds. Only some builds of OpenSSL show the fault itself."""
    cleared = []
    monkeypatch.setattr(module, "clear_tls_errors", lambda: cleared.append(True))
    ours, theirs = socket.socketpair()
    theirs.close()
    receive = {
        links: lambda: list(Lane(ours, buffer=4096, limit=4096).receive()),
        link: lambda: link.DumpSocket(ours, Wakeup()).receive_into(memoryview(bytearray(8))),
    }[module]
    with ours, pytest.raises((links.LinkError, Disconnected), match="closed the connection"):
        receive()
    assert cleared
