"""Plans the nodes' configuration, with the passwords and keys that it names. Functions change only `files`, and raise
OperationError, ConfigError and OSError.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final, get_args

from kingbus_node.config.schema import TlsMode
from kingbus_node.dbserver.client.connection import read_password, read_user
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.changes.prepare import check
from kingbus_node.jobs.changes.prepare.accounts import generate_password
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.cluster_files.files import (
    CONFIGURATION,
    PUBLIC_KEYS,
    SOURCE_CA,
    SOURCE_PASSWORD,
    USERS,
    ClusterFiles,
    Document,
    NodeAccount,
    fingerprint,
    pins_keys,
    read_certificates,
    replicas_account,
)
from kingbus_node.jobs.cluster_files.layout import TRIAL_SETTINGS
from kingbus_node.util import text_files
from kingbus_node.util.addresses import Address

USER: Final = "kingbus"
ADMIN_USER: Final = "kingbus_admin"
CRASHED_AFTER: Final = "1s"
_ADMIN_FILES: Final = {"admin_user_file": "admin.user", "admin_password_file": "admin.password"}


def has_failover(files: ClusterFiles, request: PrepareRequest) -> bool:
    """Return whether the cluster will have Kingbus's failover after this run."""
    return bool(request.mode or request.candidates or request.rejoin) or (
        files.exists and files.config.source.failover.mode != "off"
    )


def servers_to_prepare(files: ClusterFiles, request: PrepareRequest) -> list[Address]:
    """Return the named servers, the source first. Any server may have to be rewound, so that needs all of them."""
    named = [request.source, *request.candidates]
    listed = files.config.source.servers if files.exists and request.rejoin == "rewind" else ()
    return [*named, *(address for address in listed if address not in named)]


def plan_configuration(
    files: ClusterFiles, request: PrepareRequest, server: ServerPlan, taken: Collection[int], *, knows_rejoin: bool
) -> None:
    """Create or extend the configuration for the source `server`. `taken`: the server ids that are in use.
    `knows_rejoin`: no node is of a release that would reject ``source.failover.rejoin``.
    """
    has_nodes = files.exists and (bool(files.hosts) or read_user(files.config.source) in server.readers())
    if not files.exists:
        reading, serving = check.cluster_server_ids(taken)
        source: Document = {"endpoints": [str(request.source)], "user": request.user or USER}
        source |= {"password_file": SOURCE_PASSWORD, "server_id": reading}
        if server.lacks_gtids:
            source["start"] = "current"  # once GTIDs are turned on, it will not send its older binlogs
        node = {key: TRIAL_SETTINGS[f"node.{key}"] for key in ("name", "data_dir")}
        serve = {"listen": TRIAL_SETTINGS["serve.listen"], "server_id": serving}
        files.create({"node": node, "serve": serve, "source": source})
    settings = files.config.source
    if request.source not in settings.servers:
        raise OperationError(
            f"{files.home / CONFIGURATION} is for {', '.join(map(str, settings.servers))}, not {request.source}. "
            "Name one of these as the source, correct source.endpoints, or choose another directory with --to"
        )
    listed = settings.failover.read_replicas if request.reads_only else settings.servers
    added = [str(address) for address in request.candidates if address not in listed]
    is_off = settings.failover.mode == "off"
    mode = request.mode or ("manual" if is_off and (request.candidates or request.rejoin) else None)
    rejoin = request.rejoin
    if mode and is_off and knows_rejoin and "rejoin" not in settings.failover.model_fields_set:
        rejoin = rejoin or "clean"
    if mode and len(settings.servers) + len(added) < 2:
        raise OperationError("failover needs a server to promote. Name one with --candidate")

    def edit(source: Document) -> None:
        if request.user and "user_file" not in source:
            source["user"] = request.user
        source.setdefault("password_file", SOURCE_PASSWORD)
        if mode or added or rejoin:
            if source.get("semi_sync") is False:
                del source["semi_sync"]  # failover needs it. `refuse_takeover` refuses if other replicas serve it
            failover = source["failover"] = source.get("failover") or {}
            failover["mode"] = mode or settings.failover.mode
            if added and request.reads_only:
                failover["read_replicas"] = [*map(str, listed), *added]
                failover["candidates"] = [name for name in map(str, settings.failover.candidates) if name not in added]
            elif added:
                failover["candidates"] = [*map(str, settings.failover.candidates), *added]
            if rejoin == "manual" and not knows_rejoin:
                failover.pop("rejoin", None)
            elif rejoin:
                failover["rejoin"] = rejoin
            if is_off and not has_nodes:  # a node of an earlier release would reject the key
                failover.setdefault("crashed_after", CRASHED_AFTER)
            if is_off and not failover.get("admin_user_file"):
                failover |= _ADMIN_FILES

    files.change_source(edit)
    if files.shown(files.config.serve.users_file) == files.home / USERS and not (files.home / USERS).exists():
        for name, content in replicas_account().items():
            files.add(Path(name), content)


def plan_tls(files: ClusterFiles, session: DbaSession, *, is_new: bool) -> None:
    """Make a new cluster as strict about TLS as the DBA's login. The DBA's client certificate is not the nodes'."""
    tls = session.login.tls
    modes = get_args(TlsMode)
    # A node that only verifies the CA does not send its password for caching_sha2_password.
    needs_key = tls.mode == "verify-ca" and bool(check.public_key(session))
    mode = "required" if needs_key else tls.mode
    if modes.index(mode) <= modes.index(files.config.source.tls.mode):
        return
    if not is_new:  # the cluster may have servers that this run cannot check
        session.observer.note(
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
        session.observer.note(
            "The nodes will require TLS, and authenticate the servers by their public keys instead of the CA. To "
            "verify certificates, they need verify-identity (docs/reference/sources.md#authenticating-the-source)."
        )


def name_accounts(
    files: ClusterFiles, request: PrepareRequest, servers: Sequence[ServerPlan]
) -> tuple[NodeAccount, NodeAccount | None]:
    """Return the account that reads the binlog, and with failover the one that manages servers: maybe the same."""
    settings = files.config.source
    failover = settings.failover
    is_on = failover.mode != "off"
    manages = is_on and failover.admin_user_file is None
    reader = _account(files, servers, read_user(settings), settings.password_file, reads=True, manages=manages)
    admin = reader if manages else None
    if is_on and failover.admin_user_file is not None:
        user = request.admin_user or ADMIN_USER
        if failover.admin_user_file.exists():
            user = text_files.read_text(failover.admin_user_file).strip()
            if not user or "\n" in user:
                raise OperationError(f"{files.shown(failover.admin_user_file)}: expected only the account's name")
        if user == reader.user and failover.admin_password_file != settings.password_file:
            raise OperationError(f"both accounts would be named {user}. Choose another name with --admin-user")
        files.add(failover.admin_user_file, user.encode())
        admin = _account(files, servers, user, failover.admin_password_file, reads=user == reader.user, manages=True)
        reader = admin if admin.reads else reader
    for wanted, account in ((request.user, reader), (request.admin_user, admin)):
        if wanted and (account is None or account.user != wanted):
            has = "no failover" if account is None else f"the account {account.user}"
            raise OperationError(
                f"{files.home / CONFIGURATION} has {has}, so {wanted} would not be used. Leave out the --user or "
                "--admin-user option that names it"
            )
    return reader, admin


def _account(
    files: ClusterFiles, servers: Sequence[ServerPlan], user: str, file: Path | None, *, reads: bool, manages: bool
) -> NodeAccount:
    if file is None:
        raise OperationError(f"{files.home / CONFIGURATION} names no password file for {user}. Add one")
    is_new = not file.exists()
    password = generate_password(server.variables for server in servers) if is_new else read_password(file)
    files.add(file, password)
    rewinds = manages and files.config.source.failover.rejoin == "rewind"
    return NodeAccount(user, password, files.shown(file), is_new, reads, manages, rewinds)


def plan_keys(files: ClusterFiles, keys: Mapping[Address, str], observer: Observer) -> None:
    """Add the servers' public keys, if the nodes need them. A server without one has ''."""
    settings = files.config.source
    keys = {address: key for address, key in keys.items() if key}
    if not keys or not pins_keys(settings):
        return
    if settings.public_key_file is None:
        files.change_source(lambda source: source.update(public_key_file=PUBLIC_KEYS))
    files.add_keys(settings.public_key_file or Path(PUBLIC_KEYS), list(keys.values()))
    for address, key in keys.items():
        observer.note_once(f"The public key of {address} has the SHA-256 fingerprint {fingerprint(key)}.")
