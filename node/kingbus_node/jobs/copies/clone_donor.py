"""Acts as the donor of MySQL's CLONE INSTANCE, and plays a clone backup to the recipient."""

import contextlib
import errno
import os
import secrets
import socket
import ssl
import threading
from typing import Final, Self

from kingbus_node.archive.backups import Backup, BackupStore
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.copies.stored_clone import read_donor
from kingbus_node.serve.channel import ClientChannel, DisconnectedError, PeerTimeoutError
from kingbus_node.util import addresses
from kingbus_node.util.addresses import Address
from kingbus_node.util.memory_file import secret_file
from kingbus_node.util.pki import issue_ca, key_to_pem, to_pem
from kingbus_node.util.startup import reusing_buffers
from kingbus_node.util.threads import in_thread
from kingbus_node.wire import auth, capabilities, clone, errors
from kingbus_node.wire.clone import Answer, Command
from kingbus_node.wire.handshake import SCRAMBLE_LENGTH, ServerGreeting, TlsRequest, parse_handshake
from kingbus_node.wire.resultset import err_packet, ok_packet

_ANY: Final = ("0.0.0.0", "::")
_BACKLOG: Final = 128
_LOGIN_TIMEOUT: Final = 10.0
_MAX_LOGINS: Final = 64  # at a time. The oldest makes room for a new one, so idle clients keep nobody out
_MAX_COMMAND: Final = 1 << 16
_LARGEST_BUFFER: Final = 17 << 20  # in reading a part. Page faults would cost more than its decompression
_UTF8MB4: Final = 255


class CloneDonor:
    """A listener for one recipient, which needs TLS and ``clone_max_concurrency = 1``. Use it in a `with` block."""

    user: Final = "kingbus_clone"

    def __init__(self, store: BackupStore, backup: Backup, listen: Address | None, local_host: str) -> None:
        """Start to listen. Raises StoreError and OSError.

        `local_host` is this machine's address on a connection to the recipient. `listen` is the value of --listen, and
        without it, a free port of `local_host` is used.
        """
        self.password = secrets.token_hex(16)
        self.logged_in = False
        self.finished = False  # the whole backup was checked and sent
        self.sent = 0  # of `Backup.bytes`
        self._store = store
        self._backup = backup
        self._offer = [clone.packet(clone.without_resuming(one)) for one in read_donor(store, backup).offer]
        self._tls = _one_time_tls()
        self._failure: Exception | None = None
        self._recipient_error = 0
        self._lock = threading.Lock()
        self._channels: dict[ClientChannel, bool] = {}  # oldest first, and whether it has logged in
        listen = listen or Address(local_host, 0)
        try:
            self._listener = addresses.listen(listen.host, listen.port, _BACKLOG)
        except OSError as error:
            # EADDRNOTAVAIL means that --listen names an address of another machine, such as that of a NAT gateway.
            if error.errno != errno.EADDRNOTAVAIL:
                raise
            self._listener = addresses.listen(local_host, listen.port, _BACKLOG)  # the address is forwarded here
        # The recipient cannot connect to a wildcard address.
        host = local_host if listen.host in _ANY else listen.host
        self.address = Address(host, self._listener.getsockname()[1])

    def __enter__(self) -> Self:
        self._accepting = in_thread("clone-listener", self._accept)
        return self

    def __exit__(self, *_: object) -> None:
        with self._listener:
            self._listener.shutdown(socket.SHUT_RDWR)
            self._accepting.exception()  # waits for the error with which `accept` ends
        with self._lock:
            for channel in self._channels:
                channel.abort()

    def check(self) -> None:
        """Raise the error with which this side has ended the clone, if any: StoreError, OSError or OperationError."""
        if self._failure is not None:
            raise self._failure

    def _accept(self) -> None:
        """Accept connections until the listener is closed, and serve each in a thread."""
        while True:
            with contextlib.suppress(ConnectionError):
                channel = ClientChannel(self._listener.accept()[0], timeout=None)
                with self._lock:
                    strangers = [one for one, is_known in self._channels.items() if not is_known]
                    for stranger in strangers[:-_MAX_LOGINS]:
                        stranger.abort()
                    self._channels[channel] = False
                threading.Thread(target=self._serve, args=(channel,), name="clone-donor", daemon=True).start()

    def _serve(self, channel: ClientChannel) -> None:
        """Log a client in, and answer its clone requests until it leaves."""
        try:
            with contextlib.suppress(DisconnectedError, PeerTimeoutError):  # the recipient reports these
                try:
                    self._log_in(channel)
                    while channel.recv_packet(_MAX_COMMAND, new_command=True) == clone.COM_CLONE:
                        channel.send_packet(ok_packet())
                        self._converse(channel)
                    channel.send_packet(ok_packet())  # the recipient resets its connection before it leaves
                except errors.MySQLError as error:
                    channel.send_packet(err_packet(error))
        finally:
            channel.close_after_error()
            with self._lock:
                del self._channels[channel]

    def _log_in(self, channel: ClientChannel) -> None:
        """Run MySQL's handshake. Raises MySQLError unless the client has TLS, and this donor's user and password."""
        channel.set_deadline(_LOGIN_TIMEOUT)
        offered = capabilities.offered(mariadb=False, tls=True)
        plugin = auth.Plugin.CACHING_SHA2
        scramble = auth.make_scramble(os.urandom(SCRAMBLE_LENGTH))
        channel.send_packet(ServerGreeting("8.0.0-kingbus", 1, scramble, offered, plugin, False, _UTF8MB4).encode())
        if not isinstance(parse_handshake(channel.recv_packet(_MAX_COMMAND), offered), TlsRequest):
            raise errors.error(errors.ErrorCode.SECURE_TRANSPORT_REQUIRED, "A clone backup is sent only over TLS")
        channel.start_tls(self._tls)
        response = parse_handshake(channel.recv_packet(_MAX_COMMAND), offered)
        if isinstance(response, TlsRequest):  # the client has asked for TLS a second time
            raise errors.bad_handshake()
        account = auth.Account(self.user, (plugin,), sha2=auth.sha2_digest(self.password.encode()))
        login = auth.Login(
            account, scramble=scramble, greeting_plugin=plugin, secure=True, public_key=b"", decrypt=lambda _: None
        )
        step = login.begin(response.plugin, response.auth_data)
        while step.outcome is auth.Outcome.CONTINUE:
            channel.send_packets(step.packets)
            step = login.proceed(channel.recv_packet(_MAX_COMMAND))
        if step.outcome is not auth.Outcome.ACCEPTED or response.user != self.user.encode():
            raise errors.error(errors.ErrorCode.ACCESS_DENIED, "Access denied")
        with self._lock:
            self.logged_in = True
            self._channels[channel] = True
        channel.set_deadline(None)
        channel.send_packets((*step.packets, ok_packet()))

    def _converse(self, channel: ClientChannel) -> None:
        """Answer the commands of one clone request. Each answer ends with COMPLETE, or with an error."""
        command = b""
        while command != bytes([Command.EXIT]):
            command = channel.recv_packet(_MAX_COMMAND, new_command=True)
            end = bytes([Answer.COMPLETE])
            try:
                self._answer(channel, command)
            except DisconnectedError, PeerTimeoutError:
                raise
            except Exception as error:  # noqa: BLE001 - `check` raises it
                # Keep only the first error. If the recipient has failed first, it reports the cause itself.
                if not (self._failure or self._recipient_error):
                    is_refusal = isinstance(error, errors.MalformedError)
                    self._failure = OperationError(str(error), Reason.LOAD) if is_refusal else error
                end = clone.error_answer(str(error))
            channel.send([clone.packet(end)])

    def _answer(self, channel: ClientChannel, command: bytes) -> None:
        """Carry out one command: INIT asks for the donor's description, EXECUTE for the data, and ACK reports back."""
        match int.from_bytes(command[:1]):
            case Command.INIT:
                clone.check_init(command)
                channel.send(self._offer)
            case Command.EXECUTE:
                with reusing_buffers(_LARGEST_BUFFER):
                    self._play(channel)
            case Command.ACK:
                self._recipient_error = self._recipient_error or clone.ack_error(command)
            case Command.EXIT:
                pass
            case _:
                # The recipient has tried to add a connection, or to resume after a lost one.
                raise OperationError("a clone backup is sent on one connection, which cannot be resumed", Reason.LOAD)

    def _play(self, channel: ClientChannel) -> None:
        """Send the backup's data, and stop early if the recipient has reported an error."""
        parts = self._store.read(self._backup)
        self.sent = len(next(parts))  # the offer
        for part in parts:
            if self._recipient_error:  # it would read and discard all the rest
                raise OperationError(f"the recipient has failed with error {self._recipient_error}", Reason.LOAD)
            channel.send([part])
            self.sent += len(part)
        self.finished = True


def _one_time_tls() -> ssl.SSLContext:
    """Return a context with a new certificate, whose key stays on no disk."""
    identity = issue_ca("Kingbus clone")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with secret_file("pem", to_pem(identity.certificate)) as chain, secret_file("pem", key_to_pem(identity.key)) as key:
        context.load_cert_chain(chain.path, key.path)
    return context
