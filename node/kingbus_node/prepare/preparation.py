"""The order of ``kingbus source prepare``: check all servers, write the files, change the servers, check the result.

Each run compares the servers and the files with what is needed, so it needs no journal to continue after a kill. The
passwords are on disk before an account has them, and the source has GTIDs before a file turns failover on.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, get_args

from kingbus_node.config.schema import TlsMode
from kingbus_node.dbserver.client.connection import read_password, read_user
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.dba.settings import change, run_while_read_only
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.init_connect import own_statements
from kingbus_node.prepare import check, failover_off, foreign_semi_sync, kubernetes
from kingbus_node.prepare.accounts import NodeAccount, generate_password, plan_accounts
from kingbus_node.prepare.candidates import refuse_unrelated
from kingbus_node.prepare.files import (
    CONFIGURATION,
    PUBLIC_KEYS,
    SOURCE_CA,
    SOURCE_PASSWORD,
    TRIAL_DATA,
    USERS,
    ClusterFiles,
    Document,
    fingerprint,
    read_certificates,
    replicas_account,
)
from kingbus_node.prepare.gtid_mode import WITHOUT_GTIDS, enable_gtids, plan_gtids
from kingbus_node.prepare.server_plan import ServerPlan
from kingbus_node.util import text_files
from kingbus_node.util.addresses import Address

USER: Final = "kingbus"
ADMIN_USER: Final = "kingbus_admin"
_ADMIN_FILES: Final = {"admin_user_file": "admin.user", "admin_password_file": "admin.password"}
_LOCK: Final = "kingbus_prepare"
_TRIAL_LISTEN: Final = "127.0.0.1:3308"
_DEFAULT_SERVER_ID: Final = 1


@dataclass(frozen=True, slots=True)
class PrepareRequest:
    """The command's arguments. None means what the directory already has, or else the default."""

    source: Address
    candidates: Sequence[Address]
    directory: Path
    mode: str | None = None
    user: str | None = None
    admin_user: str | None = None
    kubernetes: str | None = None  # the name of a BinlogCluster
    gtids: bool = False  # turn them on even if no failover needs them


@dataclass(frozen=True, slots=True)
class PrepareResult:
    """The servers with the work that is left on each, the source first, and what the candidates need next."""

    files: ClusterFiles
    servers: Sequence[ServerPlan]
    empty: Sequence[Address]  # candidates to fill
    direct: Sequence[Address]  # candidates that replicate from the source instead of the cluster
    awaits_gtids: bool = False  # nothing was changed, because failover needs the DBA to turn them on first


def prepare(request: PrepareRequest, login: Login, observer: Observer) -> PrepareResult:
    """Prepare the servers, and write the cluster's files. Raises OperationError, ConfigError and OSError."""
    files = ClusterFiles(request.directory)
    with contextlib.ExitStack() as stack:
        servers, mark = [], f"{_LOCK}_{secrets.token_hex(8)}"
        for address in (request.source, *request.candidates):
            with _on(address):
                with first_login():
                    session = stack.enter_context(
                        contextlib.closing(DbaSession(login, address, observer, job=Job.PREPARE))
                    )
                if session.value(f"SELECT GET_LOCK('{mark}', 0)") != "1":
                    raise OperationError(f"{address} is a server that was already named. Name each once", Reason.IN_USE)
                session.lock(name=_LOCK)
                servers.append(ServerPlan(session))
        with _on(request.source):
            return _Preparation(request, files, servers, observer).run()


@contextlib.contextmanager
def _on(address: Address) -> Iterator[None]:
    """Name the server in its errors."""
    try:
        yield
    except ServerError as error:
        raise OperationError(f"{address}: {error}") from error


class _Preparation:
    def __init__(
        self, request: PrepareRequest, files: ClusterFiles, servers: Sequence[ServerPlan], observer: Observer
    ) -> None:
        self._request, self._files, self._servers, self._observer = request, files, servers, observer
        self._source, *self._candidates = servers
        self._taken = {number for server in servers for number in check.used_server_ids(server.session)}

    def run(self) -> PrepareResult:
        request, files, source = self._request, self._files, self._source
        is_new = not files.exists
        listed = () if is_new else files.config.source.servers
        self._plan_configuration()
        self._plan_tls(is_new=is_new)
        reader, admin = self._plan_accounts()
        self._refuse_unsuitable(failover=admin is not None)
        for server in self._candidates:
            with _on(server.address):
                refuse_unrelated(server, source, is_listed=server.address in listed)
        self._plan_semi_sync(reader, admin, is_new=is_new)
        empty = [server for server in self._candidates if not server.channels and is_empty(server.session)]
        self._plan_settings(admin, empty)
        needs_gtids = request.gtids or admin is not None
        without_gtids = plan_gtids(source, self._candidates, reader.user) if needs_gtids else []
        if source.lacks_gtids and not needs_gtids:
            self._observer.note(WITHOUT_GTIDS)
        if source.lacks_gtids and admin is not None and not without_gtids:
            return PrepareResult(files, self._servers, (), (), awaits_gtids=True)
        self._check_source(reader)
        account_statements = [self._plan_account_statements(server, reader, admin) for server in self._servers]
        self._plan_keys()
        if request.kubernetes or kubernetes.has_manifests(files.directory):
            kubernetes.add_manifests(files, request.kubernetes, reader, admin)
        if admin is not None:
            self._plan_failover_off(admin)
            self._compare_init_connect()

        holds_failover = source.lacks_gtids and admin is not None
        if files.changes:
            self._observer.step(f"Write {', '.join(map(str, files.changes))}")
            self._write(files.write_without_failover if holds_failover else files.write)
        for server, statements in zip(self._servers, account_statements, strict=True):
            with _on(server.address):
                self._change(server, statements, failover=admin is not None)
        if without_gtids:
            self._observer.step(f"Turn GTIDs on at {', '.join(str(server.address) for server in without_gtids)}")
            enable_gtids(source, without_gtids)
        if files.changes and holds_failover:
            self._write(files.write)
        for server in self._servers:
            with _on(server.address):
                server.session.after_changes(partial(self._check, server, reader, admin))
        direct = [server.address for server in self._candidates if server.replicates_from(source)]
        return PrepareResult(files, self._servers, [server.address for server in empty], direct)

    # Plans, which change nothing

    def _plan_configuration(self) -> None:
        request, files = self._request, self._files
        if not files.exists:
            reading, serving = check.cluster_server_ids(self._taken)
            source: Document = {"endpoints": [str(request.source)], "user": request.user or USER}
            source |= {"password_file": SOURCE_PASSWORD, "server_id": reading}
            if self._source.lacks_gtids:
                source["start"] = "current"  # once GTIDs are turned on, it will not send its older binlogs
            serve = {"listen": _TRIAL_LISTEN, "server_id": serving}
            files.create({"node": {"name": "node-1", "data_dir": TRIAL_DATA}, "serve": serve, "source": source})
        settings = files.config.source
        if request.source not in settings.servers:
            raise OperationError(
                f"{files.home / CONFIGURATION} is for {', '.join(map(str, settings.servers))}, not {request.source}. "
                "Name one of these as the source, correct source.endpoints, or choose another directory with --to"
            )
        added = [str(address) for address in request.candidates if address not in settings.servers]
        mode = request.mode or ("manual" if request.candidates and settings.failover.mode == "off" else None)
        if mode and len(settings.servers) + len(added) < 2:
            raise OperationError("failover needs a server to promote. Name one with --candidate")

        def edit(source: Document) -> None:
            if request.user and "user_file" not in source:
                source["user"] = request.user
            source.setdefault("password_file", SOURCE_PASSWORD)
            if mode or added:
                if source.get("semi_sync") is False:
                    del source["semi_sync"]  # failover needs it. `_plan_semi_sync` refuses if other replicas serve it
                failover = source["failover"] = source.get("failover") or {}
                failover["mode"] = mode or settings.failover.mode
                if added:
                    failover["candidates"] = [*map(str, settings.failover.candidates), *added]
                if settings.failover.mode == "off" and not failover.get("admin_user_file"):
                    failover |= _ADMIN_FILES

        files.change_source(edit)
        if files.shown(files.config.serve.users_file) == files.home / USERS and not (files.home / USERS).exists():
            for name, content in replicas_account().items():
                files.add(Path(name), content)

    def _plan_tls(self, *, is_new: bool) -> None:
        """Make a new cluster as strict about TLS as the DBA's login. The DBA's client certificate is not the nodes'."""
        files, tls, modes = self._files, self._source.session.login.tls, get_args(TlsMode)
        # A node that only verifies the CA does not send its password for caching_sha2_password.
        needs_key = tls.mode == "verify-ca" and bool(check.public_key(self._source.session))
        mode = "required" if needs_key else tls.mode
        if modes.index(mode) <= modes.index(files.config.source.tls.mode):
            return
        if not is_new:  # the cluster may have servers that this run cannot check
            self._observer.note(
                f"The option file asks for more than source.tls.mode: {files.config.source.tls.mode}, which "
                f"{files.home / CONFIGURATION} keeps. Change it there if the nodes should use {mode}."
            )
            return
        settings: Document = {"mode": mode}
        if mode.startswith("verify") and tls.ca is not None:
            settings["ca"] = SOURCE_CA
            files.changes[files.home / SOURCE_CA] = read_certificates(tls.ca)
        files.change_source(lambda source: source.update(tls=settings))
        if needs_key:
            self._observer.note(
                "The nodes will require TLS, and authenticate the servers by their public keys instead of the CA. To "
                "verify certificates, they need verify-identity: see docs/configuration.md#authenticating-the-source."
            )

    def _plan_accounts(self) -> tuple[NodeAccount, NodeAccount | None]:
        """Return the account that reads the binlog, and with failover the one that manages servers: maybe the same."""
        settings, files = self._files.config.source, self._files
        failover = settings.failover
        has_failover = failover.mode != "off"
        manages = has_failover and failover.admin_user_file is None
        reader = self._account(read_user(settings), settings.password_file, reads=True, manages=manages)
        admin = reader if manages else None
        if has_failover and failover.admin_user_file is not None:
            user = self._request.admin_user or ADMIN_USER
            if failover.admin_user_file.exists():
                user = text_files.read_text(failover.admin_user_file).strip()
                if not user or "\n" in user:
                    raise OperationError(f"{files.shown(failover.admin_user_file)}: expected only the account's name")
            if user == reader.user and failover.admin_password_file != settings.password_file:
                raise OperationError(f"both accounts would be named {user}. Choose another name with --admin-user")
            files.add(failover.admin_user_file, user.encode())
            admin = self._account(user, failover.admin_password_file, reads=user == reader.user, manages=True)
            reader = admin if admin.reads else reader
        for wanted, account in ((self._request.user, reader), (self._request.admin_user, admin)):
            if wanted and (account is None or account.user != wanted):
                has = "no failover" if account is None else f"the account {account.user}"
                raise OperationError(f"{files.home / CONFIGURATION} has {has}, so {wanted} would not be used")
        return reader, admin

    def _account(self, user: str, file: Path | None, *, reads: bool, manages: bool) -> NodeAccount:
        if file is None:
            raise OperationError(f"{self._files.home / CONFIGURATION} names no password file for {user}. Add one")
        is_new = not file.exists()
        password = generate_password(server.variables for server in self._servers) if is_new else read_password(file)
        self._files.add(file, password)
        return NodeAccount(user, password, self._files.shown(file), is_new, reads, manages)

    def _refuse_unsuitable(self, *, failover: bool) -> None:
        source = self._source
        for server in self._servers:
            dialect, problem = server.dialect, ""
            if dialect.flavor is not source.dialect.flavor:
                problem = (
                    f"is {dialect.flavor}, and {source.address} is {source.dialect.flavor}: they cannot replace each "
                    "other"
                )
            elif failover and not dialect.can_be_managed:
                problem = (
                    f"is too old for failover: upgrade it to {'.'.join(map(str, dialect.oldest_managed))} or newer"
                )
            elif dialect.is_mariadb and self._request.mode == "automatic":
                problem = "is MariaDB, and automatic failover needs MySQL. Use --failover manual"
            if problem:
                raise OperationError(f"{server.address} {problem}", Reason.SETTINGS)

    def _plan_semi_sync(self, reader: NodeAccount, admin: NodeAccount | None, *, is_new: bool) -> None:
        source, user = self._source, None if is_new else reader.user
        if admin is not None:
            if not source.is_managed(admin.user):
                foreign_semi_sync.refuse_takeover(source, self._candidates, user)
        elif foreign_semi_sync.is_on(source):
            has_others = foreign_semi_sync.is_served_by_others(source, user)
            if has_others and is_new:  # the nodes may first connect while those replicas are away
                self._files.change_source(lambda settings: settings.update(semi_sync=False))
            self._observer.note(foreign_semi_sync.describe(source, self._files.config.source, has_others=has_others))

    def _check_source(self, reader: NodeAccount) -> None:
        """Run the nodes' checks with the DBA's account, so that a refusal comes before the first change."""
        source = self._source
        if not source.option_lines and "server_id" not in source.persist and reader.user not in source.readers():
            with contextlib.closing(source.session.login.connect(source.address)) as connection:
                check.check_source(connection, self._files.config.source)

    def _plan_failover_off(self, admin: NodeAccount) -> None:
        for server in self._servers:
            path = self._files.directory / failover_off.file_name(server.address)
            with _on(server.address):
                if not path.exists() and not server.is_managed(admin.user):
                    self._files.changes[path] = failover_off.script(server)

    def _compare_init_connect(self) -> None:
        wanted = own_statements(self._source.variables["init_connect"])
        for server in self._candidates:
            if own_statements(server.variables["init_connect"]) != wanted:
                self._observer.note(
                    f"Warning: {server.address} has another init_connect than {self._source.address}, so sessions "
                    "would start differently after a failover. Give both the same statements."
                )

    def _plan_settings(self, admin: NodeAccount | None, empty: Sequence[ServerPlan]) -> None:
        config = self._files.config
        clashing, uuids = {config.source.server_id, config.serve.server_id}, set()
        for server in self._servers:
            with _on(server.address):
                server.plan_settings(None if admin is None else admin.user)
            # A server that this run does not name may have the default id.
            server.plan_server_id(
                clashing | ({_DEFAULT_SERVER_ID} if server in empty else set()), self._taken | clashing
            )
            clashing.add(server.server_id)
            if (uuid := server.identity.uuid) and uuid in uuids:
                server.todo.append(
                    "has another server's server_uuid: delete auto.cnf in its data directory, and restart it"
                )
            uuids.add(uuid)

    def _plan_account_statements(
        self, server: ServerPlan, reader: NodeAccount, admin: NodeAccount | None
    ) -> dict[str, list[str]]:
        with _on(server.address):
            return plan_accounts(server, dict.fromkeys((reader, admin or reader)), failover=admin is not None)

    def _plan_keys(self) -> None:
        settings = self._files.config.source
        if settings.public_key_file is None and (settings.get_public_key or settings.tls.mode == "verify-identity"):
            return  # the nodes trust the servers without a key
        keys = {server.address: key for server in self._servers if (key := check.public_key(server.session))}
        if not keys:
            return
        if settings.public_key_file is None:
            self._files.change_source(lambda source: source.update(public_key_file=PUBLIC_KEYS))
        self._files.add_keys(settings.public_key_file or Path(PUBLIC_KEYS), list(keys.values()))
        for address, key in keys.items():
            self._observer.note(f"The public key of {address} has the SHA-256 fingerprint {fingerprint(key)}.")

    # Changes

    def _write(self, write_files: Callable[[], None]) -> None:
        self._source.session.perform(write_files, preview=lambda: None)  # the step has named the files

    def _change(self, server: ServerPlan, account_statements: dict[str, list[str]], *, failover: bool) -> None:
        for user, statements in account_statements.items():
            self._observer.check_interrupt()
            self._observer.step(f"Set up the account {user} on {server.address}")
            run_while_read_only(server.session, *statements)
        if failover and not server.has_semi_sync:
            self._observer.step(f"Install the semi-sync plugin on {server.address}")
            server.install_semi_sync()
        if server.persist:
            self._observer.step(f"Set {' and '.join(server.persist)} on {server.address}")
            change(server.session, server.persist, persist=True)

    def _check(self, server: ServerPlan, reader: NodeAccount, admin: NodeAccount | None) -> None:
        """Log in as the nodes will, and add what their checks find to the server's work."""
        self._observer.step(f"Check {server.address} as the nodes will")
        route = server.session.login.route
        settings = self._files.config.source
        # The checks would only repeat what is left to do.
        gtid_mode = read_variable(server.session, "gtid_mode")  # this run may have changed it
        lacks_gtids = admin is not None and gtid_mode not in (None, "ON")
        is_pending = bool(server.option_lines) or lacks_gtids
        with check.log_in(route(server.address), settings) as connection:
            # A running cluster has passed these checks, and would take a second registration for another reader.
            if server is self._source and not is_pending and reader.user not in server.readers():
                for warning in check.check_source(connection, settings).warnings:
                    self._observer.note(f"Warning: {warning}.")
        if admin is not None:
            blockers = check.failover_blockers(route(server.address), settings)
            if not is_pending:
                server.todo += blockers
