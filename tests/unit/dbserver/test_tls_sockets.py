"""A source that disconnects before the TLS handshake."""

import gc
import socket
import struct
import warnings

import pytest

from kingbus_node.config.schema import SourceTls
from kingbus_node.dbserver.client.connection import tls_context

RESET_AT_CLOSE = struct.pack("ii", 1, 0)


@pytest.mark.filterwarnings("error")
def test_reset_before_tls_handshake_leaks_no_socket() -> None:
    context = tls_context(SourceTls(mode="required"))
    assert context is not None
    with socket.create_server(("127.0.0.1", 0)) as server:
        ours = socket.create_connection(server.getsockname())
        theirs, _ = server.accept()
        theirs.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
        theirs.close()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            gc.collect()  # do not count sockets that other tests leaked
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            with pytest.raises(ConnectionResetError):
                context.wrap_socket(ours, server_hostname="db.example")
            gc.collect()
    assert not [str(one.message) for one in caught]
