"""The DBA's login, from a MySQL option file: for our own connections, and for the servers' client programs.

Only the account and the TLS options are taken from the file. The caller always names the server, so a ``host``,
``port`` or ``socket`` in the file cannot send a backup or a restore to another one.
"""

import contextlib
import getpass
import os
import re
import shutil
import ssl
import subprocess
from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, Self, get_args

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings, SourceTls, TlsMode
from kingbus_node.dbserver.client.auth_plugins import UnverifiedServerError
from kingbus_node.dbserver.client.connection import ServerConnection, read_password, read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.option_file import (
    CLIENT_GROUPS,
    SQL_CLIENT_GROUPS,
    Option,
    OptionFile,
    format_client_options,
)
from kingbus_node.dbserver.dialect import PLAIN_SESSION
from kingbus_node.dbserver.errors import ER_ACCESS_DENIED_NO_PASSWORD, ER_HOST_NOT_PRIVILEGED, UNKNOWN_LOGIN, Refused
from kingbus_node.dbserver.facts.sessions import tag_sql
from kingbus_node.util.addresses import Address, PinnedAddress
from kingbus_node.util.files import exists
from kingbus_node.util.memory_file import secret_file
from kingbus_node.util.wakeup import Wakeup

DEFAULT_FILE: Final = "~/.my.cnf"

ROUTE: Final[ContextVar[Callable[[Address], Address]]] = ContextVar("route", default=lambda address: address)
"""Returns where this machine reaches a server that the nodes know by an address. ``kubectl kingbus`` sets it to open a
port-forward.
"""

ON_KUBERNETES: Final = ContextVar("on_kubernetes", default=False)
"""Whether this process is a Job of ``kubectl kingbus``."""
DEFAULT_LOGIN: Final[ContextVar[Callable[[], Login] | None]] = ContextVar("default_login", default=None)
"""Returns the login that replaces `DEFAULT_FILE`. ``kubectl kingbus`` sets it to read a Secret."""

_SWITCHES: Final = {"1": True, "on": True, "true": True, "0": False, "off": False, "false": False}
_UNSUPPORTED: Final = ("ssl-crl", "ssl-crlpath", "ssl-fp", "ssl-fplist")
"""Checks of the server's certificate that we cannot make. To ignore one would trust a server that the DBA does not."""
_OPTION_NAMES: Final = {
    "source.tls.mode: verify-identity": "ssl-mode=VERIFY_IDENTITY",
    "source.tls.mode: preferred": "ssl-mode=PREFERRED",
    "source.tls.mode": "ssl-mode",
    "source.tls.ca": "ssl-ca",
    "source.tls": "ssl-ca, ssl-cert and ssl-key",
    "source.public_key_file": "server-public-key-path",
    "in source.endpoints": "as the server's address",
}
"""The option file's names for the node's settings, which the connection's messages mention."""
_CREATE_ADMINISTRATOR: Final = (
    "SET sql_log_bin = 0; CREATE USER IF NOT EXISTS dba@'%' IDENTIFIED BY 'PASSWORD'; "
    "GRANT ALL ON *.* TO dba@'%' WITH GRANT OPTION;"
)
"""Valid for both flavors, as it must be: a server that refuses the host does not say its version."""
_MARIADB_VERIFIES_ALL_OR_NOTHING: Final = (11, 4)

_Stream = int | IO[bytes] | None


class UnknownLogin(Refused):
    """A server does not know the DBA's account or password. The message also says where the login came from.

    :ivar refusal: only the server's refusal, for a reader to whom that option file means nothing
    """

    def __init__(self, message: str, *, code: int | None = None, refusal: str = "") -> None:
        super().__init__(message, code=code)
        self.refusal = refusal


@dataclass(frozen=True, slots=True)
class ClientProgram:
    """One of the servers' own client programs, such as ``mysql`` or ``mariadb-dump``."""

    path: str
    flavor: Flavor
    version: tuple[int, ...]

    @classmethod
    def find(cls, *names: str) -> Self:
        """Return the first of the programs that is in PATH. Raises OperationError."""
        path = next(filter(None, map(shutil.which, names)), None)
        if path is None:
            raise OperationError(
                f"found no {' or '.join(names)} in PATH", Reason.PROGRAM, advice="Install the server's client programs"
            )
        try:
            command = [path, "--no-defaults", "--version"]
            text = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout
        except (OSError, subprocess.SubprocessError) as error:
            raise OperationError(f"cannot run {path}", Reason.PROGRAM, cause=error) from error
        number = re.search(r"\b(?:Ver|Distrib|from) (\d+)\.(\d+)\.(\d+)", text)
        flavor = Flavor.MARIADB if "-MariaDB" in text else Flavor.MYSQL
        return cls(path, flavor, tuple(map(int, number.groups())) if number else ())


@dataclass(frozen=True, slots=True)
class Login:
    """An account, and how to secure its connections. `origin` says where it came from, for messages."""

    user: str
    password: bytes = field(default=b"", repr=False)
    tls: SourceTls = field(default_factory=SourceTls)
    public_key_file: Path | None = None
    origin: str = ""
    route: Callable[[Address], Address] = field(default_factory=ROUTE.get, repr=False, compare=False)
    is_node: bool = False  # its settings are a node's, and messages name them so
    trusts_server: bool = True  # as the mysql client does, as far as the TLS options ask; see `get_public_key`
    tag: str = ""  # for each of its sessions; see `tag_sql`
    file: Path | None = None  # the option file, if it gives every client program this login; it need not exist
    remedy_file: Path | None = None  # where to put a new account's login; None if a refusal has a likelier cause

    @classmethod
    def of_node(cls, settings: SourceSettings) -> Self:
        """Return a node's account, whose password goes only to the servers that the node trusts. Raises Refused."""
        user = read_user(settings)
        password = read_password(settings.password_file)
        trusts = settings.get_public_key
        return cls(user, password, settings.tls, settings.public_key_file, is_node=True, trusts_server=trusts)

    @classmethod
    def read(cls, path: Path | None) -> Login:
        """Read an option file. None means `DEFAULT_LOGIN`, or else ``~/.my.cnf``, which need not exist.
        Raises OperationError.
        """
        if path is None and (default := DEFAULT_LOGIN.get()) is not None:
            return default()
        file = (path or Path(DEFAULT_FILE)).expanduser()
        if path is None and not exists(file):
            origin = f"{file} does not exist: name an option file with --defaults-file"
            return cls(_system_user(), origin=origin, file=file, remedy_file=file)
        contents = OptionFile(file)
        groups = _login_groups(contents)
        options = _last_values(contents.options(groups))
        unused = "" if options.get("password") else _describe_unused(contents, groups)
        if path is not None and not options:
            raise OperationError(
                f"{file} has no options in a [client] group",
                Reason.FILE,
                advice=f"put user= and password= there{unused}",
            )
        if "password" in options and options["password"] is None:
            raise OperationError(
                f"{file}: password has no value, and Kingbus does not ask for one",
                Reason.FILE,
                advice="Write password=…",
            )
        used = contents.groups_with("user", "password") & groups or {"client"}
        return cls(
            options.get("user") or _system_user(),
            (options.get("password") or "").encode(errors="surrogateescape"),
            _tls(options, file),
            _path(options, "server-public-key-path"),
            f"the login is from {_name_groups(used)} of {file}{unused}",
            file=file if groups == CLIENT_GROUPS else None,
            remedy_file=None if unused else file,
        )

    def connect(self, address: Address) -> ServerConnection:
        """Log in over TCP, and override the server's sql_mode and limits, which are meant for applications.
        Raises Refused, with the server's error code, QueryError or Disconnected.
        """
        routed = self.route(address)
        connection = self._log_in(routed, on_kubernetes=routed != address or ON_KUBERNETES.get())
        try:
            connection.query(f"{PLAIN_SESSION}, {connection.dialect.time_limit_variable} = 0")
            if self.tag:
                connection.query(tag_sql(self.tag))
        except BaseException:
            connection.close()
            raise
        return connection

    def route_by_name(self, address: Address) -> Address:
        """Return where this machine reaches a server, for a connection that checks its certificate as a node would."""
        routed = self.route(address)
        return address if routed == address else PinnedAddress(address.host, routed.port, routed.host)

    def _log_in(self, address: Address, *, on_kubernetes: bool) -> ServerConnection:
        settings = SourceSettings(
            endpoints=(address,), tls=self.tls, public_key_file=self.public_key_file, get_public_key=self.trusts_server
        )
        try:
            with contextlib.closing(Wakeup()) as wakeup:
                return ServerConnection.open(address, settings, wakeup, account=(self.user, self.password))
        except Refused as error:
            if self.is_node or isinstance(error, UnverifiedServerError):
                raise
            message = str(error)
            for setting, option in _OPTION_NAMES.items():
                message = message.replace(setting, option)
            if error.code in UNKNOWN_LOGIN and self.origin:
                remedy = "" if on_kubernetes else self._socket_remedy(error.code)
                explained = f"{message}; {self.origin}{remedy}"
                raise UnknownLogin(explained, code=error.code, refusal=message) from error
            raise Refused(message, code=error.code) from error

    def _socket_remedy(self, code: int) -> str:
        """Return what to do if the DBA's account may be one that can log in only by socket, or else ''."""
        # Such an account is root@localhost. From another host, or with skip_name_resolve, the server does not find it,
        # and answers as for any unknown user. Then only the lack of a password points to it.
        may_need_socket = not self.password or code in (ER_ACCESS_DENIED_NO_PASSWORD, ER_HOST_NOT_PRIVILEGED)
        if self.remedy_file is None or not may_need_socket:
            return ""
        return (
            ". Kingbus logs in over TCP, but on Debian and Ubuntu root can log in only by socket. To create an "
            "administrator, start `sudo mysql` or `sudo mariadb` on the server, and run this with a PASSWORD of your "
            "own. On the source, leave out the SET, so that its replicas get the account too.\n"
            f"{_CREATE_ADMINISTRATOR}\n"
            f"Then put user=dba and password=PASSWORD in the [client] group of {self.remedy_file}"
        )

    def start(
        self,
        program: ClientProgram,
        address: Address,
        arguments: Sequence[str],
        *,
        stdin: _Stream = subprocess.DEVNULL,
        stdout: _Stream = None,
        stderr: _Stream = None,
    ) -> subprocess.Popen[bytes]:
        """Start a client program that logs in to `address`, and reads no other option file. Raises OSError."""
        # MySQL's programs read ~/.mylogin.cnf in spite of --defaults-file.
        environment = {**os.environ, "MYSQL_TEST_LOGIN_FILE": os.devnull}
        environment.pop("MYSQL_PWD", None)
        address = self.route(address)
        server = ["--protocol=tcp", f"--host={address.host}", f"--port={address.port}"]
        with secret_file("login", self._client_options(program)) as file:
            command = [program.path, f"--defaults-file={file.path}", *server, *arguments]
            return subprocess.Popen(
                command, stdin=stdin, stdout=stdout, stderr=stderr, env=environment, pass_fds=[file.fd]
            )

    def _client_options(self, program: ClientProgram) -> bytes:
        """Return the content of an option file with this login."""
        files = {"ssl-ca": self.tls.ca, "ssl-cert": self.tls.cert, "ssl-key": self.tls.key}
        options = {"user": self.user, "password": self.password.decode(errors="surrogateescape")}
        options |= {name: str(path) for name, path in files.items() if path is not None}
        mode = self.tls.mode
        if program.flavor is Flavor.MARIADB:
            strict = mode == "verify-ca" and program.version >= _MARIADB_VERIFIES_ALL_OR_NOTHING
            options["ssl-verify-server-cert"] = str(int(strict or mode == "verify-identity"))
            options["ssl"] = str(int(mode != "disabled"))
        else:
            options["ssl-mode"] = mode.upper().replace("-", "_")
            if self.public_key_file is not None:
                options["server-public-key-path"] = str(self.public_key_file)
            elif program.version >= (5, 7, 23):
                options["get-server-public-key"] = "1"
        return format_client_options(options)


def _system_user() -> str:
    try:
        return getpass.getuser()
    except KeyError, OSError:  # a container's user may have no name
        return "root"


def _login_groups(contents: OptionFile) -> frozenset[str]:
    """Return the groups to read. Those of the SQL client count only if they complete the login of ``[client]``.

    They never replace it, because people also keep a less privileged account there for interactive work.
    """
    common = _last_values(contents.options(CLIENT_GROUPS))
    given = {name: common[name] for name in ("user", "password") if name in common}
    if len(given) == 2:
        return CLIENT_GROUPS
    merged = _last_values(contents.options(SQL_CLIENT_GROUPS))
    completed = {name: merged[name] for name in ("user", "password") if merged.get(name)}
    return SQL_CLIENT_GROUPS if given.items() < completed.items() else CLIENT_GROUPS


def _describe_unused(contents: OptionFile, groups: frozenset[str]) -> str:
    """Return sentences on where the password that a login lacks may be, to end a message with, or else ''."""
    text = ""
    if others := contents.groups_with("password") - groups:
        text += f". The password in {_name_groups(others)} is not used: put that login in [client]"
    for path in contents.missing:
        text += f". The included file {path} was not found"
    return text


def _name_groups(groups: set[str]) -> str:
    names = " and ".join(f"[{group}]" for group in sorted(groups))
    return f"the {names} group" if len(groups) == 1 else f"the {names} groups"


def _last_values(options: Iterable[Option]) -> dict[str, str | None]:
    """Return each option's last value, with ``skip-NAME`` and its like as ``NAME=0``."""
    values: dict[str, str | None] = {}
    for name, value in options:
        prefix, _, rest = name.partition("-")
        if prefix in ("skip", "disable"):
            values[rest] = "0" if rest != "password" else ""
        else:
            values[rest if prefix == "enable" else name] = value
    return values


def _path(options: dict[str, str | None], name: str) -> Path | None:
    value = options.get(name)
    return Path(value).expanduser().absolute() if value else None


def _tls(options: dict[str, str | None], file: Path) -> SourceTls:
    """Return the TLS settings of an option file. Raises OperationError."""
    ca = _path(options, "ssl-ca")
    cert = _path(options, "ssl-cert")
    key = _path(options, "ssl-key")
    unsupported = _UNSUPPORTED if ca else (*_UNSUPPORTED, "ssl-capath")
    for name in unsupported:
        if options.get(name):
            raise OperationError(
                f"{file}: Kingbus does not support {name}", Reason.FILE, advice="Use an option file with ssl-ca instead"
            )
    mode = _tls_mode(options, file, has_ca=ca is not None, has_cert=cert is not None)
    if mode == "disabled":
        return SourceTls(mode="disabled")
    if mode.startswith("verify") and ca is None:
        system = ssl.get_default_verify_paths().cafile or ""
        if not system or mode == "verify-ca":  # anybody can get a certificate from a public authority
            raise OperationError(
                f"{file}: the server's certificate cannot be verified without ssl-ca", Reason.FILE, advice="Add it"
            )
        ca = Path(system)
    return SourceTls.model_validate({"mode": mode, "ca": ca, "cert": cert, "key": key})


def _tls_mode(options: dict[str, str | None], file: Path, *, has_ca: bool, has_cert: bool) -> str:
    """Return a `TlsMode`: MySQL's ``ssl-mode``, or else what MariaDB's ``ssl`` and ``ssl-verify-server-cert`` imply."""
    verify = _switch(options, "ssl-verify-server-cert", file)
    enabled = _switch(options, "ssl", file)
    if "ssl-mode" in options:
        mode = (options["ssl-mode"] or "").lower().replace("_", "-")
        if mode not in get_args(TlsMode):
            modes = ", ".join(mode.upper().replace("-", "_") for mode in get_args(TlsMode))
            raise OperationError(f"{file}: expected ssl-mode to be one of {modes}", Reason.FILE)
        return mode
    if enabled is False:
        return "disabled"
    if verify:
        return "verify-identity"
    if has_ca and verify is None:
        return "verify-ca"
    return "required" if enabled or has_ca or has_cert else "preferred"


def _switch(options: dict[str, str | None], name: str, file: Path) -> bool | None:
    """Return whether an option is on, or None if it is not given. Without a value, it is on."""
    if name not in options:
        return None
    value = _SWITCHES.get((options[name] or "1").lower())
    if value is None:
        raise OperationError(f"{file}: expected {name} to be ON or OFF", Reason.FILE)
    return value
