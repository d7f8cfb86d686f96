"""A node survives malformed data from its source, keeps its log intact, reports the error, and then recovers."""

import contextlib
import socket
import threading
import time
from collections.abc import Sequence

import pytest
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup
from security.fault_proxy import Fault
from security.source_checks import inject_fault, start_proxied_chain
from security.source_faults import FAULTS

pytestmark = pytest.mark.exec_nodes


@pytest.mark.parametrize(
    ("flavor", "lies"), [(Flavor.MYSQL, FAULTS[::2]), (Flavor.MARIADB, FAULTS[1::2])], ids=list(Flavor)
)
@pytest.mark.long(but="mariadb")
def test_malformed_streams_are_detected_and_not_stored(pool: Pool, flavor: Flavor, lies: Sequence[Fault]) -> None:
    """Each flavour gets half of the faults. `make hostile` runs all of them on both."""
    chain, proxy = start_proxied_chain(pool, flavor)
    with proxy:
        for fault in lies:
            inject_fault(chain, proxy, fault)
        assert_files_equal(chain)


def test_trickled_greeting_times_out() -> None:
    """The timeout covers the whole greeting, however often a byte arrives."""
    settings = SourceSettings.model_validate({"endpoints": ["127.0.0.1:1"], "user": "repl"})
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def trickle() -> None:
            node, _ = listener.accept()
            with node, contextlib.suppress(OSError):
                for byte in b"\xff\0\0\0\x0a" + bytes(255):
                    node.sendall(bytes((byte,)))
                    time.sleep(0.1)

        thread = threading.Thread(target=trickle)
        thread.start()
        with pytest.raises(Disconnected, match="timed out"):
            ServerConnection.open(Address("127.0.0.1", listener.getsockname()[1]), settings, Wakeup(), timeout=0.5)
        thread.join()
