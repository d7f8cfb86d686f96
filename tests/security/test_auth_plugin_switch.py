"""A server cannot use PARSEC's parameters or a chain of plugin switches to get the password or to stall a node."""

import itertools

import pytest

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.auth import FULL_AUTH, auth_switch, more_data
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.handshake import ServerGreeting
from security.rogue_source import SCRAMBLE, AuthFlow, RogueSource

SECRET = "s3cret-of-the-source"
ED25519 = b"\xfeclient_ed25519\0" + bytes(32)
PARSEC = b"\xfeparsec\0" + bytes(32)
SALT = bytes(18)


class ScriptedServer(RogueSource):
    """A server that answers each packet of a login with the next one of a script."""

    def __init__(self, script):
        super().__init__(AuthFlow.THEN_CLEAR)
        self._script = script

    def _handshake(self, peer):
        flags = Capability.PROTOCOL_41 | Capability.SECURE_CONNECTION | Capability.PLUGIN_AUTH
        peer.write(
            ServerGreeting("11.8.9", 7, SCRAMBLE, flags, "mysql_native_password", mariadb=False, charset=45).encode()
        )
        self._record(peer.read())
        for packet in self._script:
            peer.write(packet)
            self._record(peer.read())


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ([PARSEC, b"P\xff" + SALT], "unsupported PARSEC parameters"),
        ([PARSEC, b"Q\0" + SALT], "unsupported PARSEC parameters"),
        ([PARSEC, b"P"], "unsupported PARSEC parameters"),
        ([PARSEC[:-1], b"P\0" + SALT], "unsupported PARSEC parameters"),
        ([ED25519, auth_switch("mysql_clear_password", SCRAMBLE)], "multiple auth switch"),
        ([ED25519, auth_switch("sha256_password", SCRAMBLE)], "multiple auth switch"),
        ([PARSEC, b"P\0" + SALT, auth_switch("dialog", SCRAMBLE)], "multiple auth switch"),
        ([ED25519, more_data(bytes([FULL_AUTH]))], "client_ed25519"),
        (itertools.repeat(ED25519), "multiple auth switch"),
    ],
)
def test_login_fails_without_disclosing_password(script, error, tmp_path):
    (tmp_path / "password").write_text(SECRET)
    with ScriptedServer(script) as server:
        settings = SourceSettings(endpoints=(server.endpoint,), user="repl", password_file=tmp_path / "password")
        with pytest.raises(ServerError, match=error):
            ServerConnection.open(server.endpoint, settings, Wakeup())
    assert len(server.received) > 1
    assert not server.has_password(SECRET)
