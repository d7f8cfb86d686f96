"""Plans the nodes' configuration, with the passwords and keys that it names. Functions change only `files`, and raise
OperationError, ConfigError and OSError.
"""

import secrets
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, get_args

from kingbus_node.config.schema import Failover, SourceSettings, SourceTls, TlsMode
from kingbus_node.dbserver.client.connection import read_password, read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import rewind_privileges
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.changes.prepare import check
from kingbus_node.jobs.changes.prepare.accounts import generate_password, missing_to_grant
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
from kingbus_node.util.files import exists

USER: Final = "kingbus"
ADMIN_USER: Final = "kingbus_admin"
_TOKEN: Final = "token"
_ADMIN_FILES: Final = {"admin_user_file": "admin.user", "admin_password_file": "admin.password"}


@dataclass(frozen=True)
class _FailoverEdit:
    """An edit of the section ``source.failover``, in a cluster whose failover is on.

    :ivar server_lists: the new values of ``candidates`` and ``read_replicas``, as far as they change
    :ivar rejoin: the new value of ``rejoin``, or None to keep it
    """

    mode: str
    server_lists: Mapping[str, Sequence[str]]
    rejoin: str | None

    def apply(self, source: Document) -> None:
        """Change the section ``source`` of one configuration."""
        if source.get("semi_sync") is False:
            del source["semi_sync"]  # failover needs it. `refuse_takeover` refuses if other replicas serve it
        failover = source.get("failover") or {}
        source["failover"] = failover
        failover["mode"] = self.mode
        for key, servers in self.server_lists.items():
            failover[key] = list(servers)
        if self.rejoin:
            failover["rejoin"] = self.rejoin


@dataclass(frozen=True)
class _FirstFailoverEdit(_FailoverEdit):
    """The edit that turns failover on, which also adds the admin account."""

    def apply(self, source: Document) -> None:
        super().apply(source)
        failover = source["failover"]
        # Unless the DBA has configured an admin account, failover gets one that is separate from the reading one.
        if not failover.get("admin_user_file"):
            failover |= _ADMIN_FILES


def has_failover(files: ClusterFiles, request: PrepareRequest) -> bool:
    """Return whether the cluster will have Kingbus's failover after this run."""
    return _asks_for_failover(request) or (files.exists and files.config.source.failover.mode != "off")


def _asks_for_failover(request: PrepareRequest) -> bool:
    return bool(request.mode or request.candidates or request.rejoin or request.standby_of)


def servers_to_prepare(files: ClusterFiles, request: PrepareRequest) -> list[Address]:
    """Return the named servers, the source first. Any server may have to be rewound, so that needs all of them."""
    named = [*request.candidates] if request.only_candidates else [request.source, *request.candidates]
    listed = files.config.source.servers if files.exists and request.rejoin == "rewind" else ()
    return [*named, *(address for address in listed if address not in named)]


def plan_configuration(
    files: ClusterFiles, request: PrepareRequest, server: ServerPlan, taken: Collection[int]
) -> bool:
    """Create or extend the configuration for the source `server`. Return whether that turns failover on for a cluster
    that is not installed yet.

    `taken` are the server ids that are in use.
    """
    if files.exists:
        # The cluster is installed if ``setup`` has written files for hosts, or if its account reads the binlog now.
        has_nodes = bool(files.hosts) or read_user(files.config.source) in server.readers()
    else:
        has_nodes = False
        files.create(_new_configuration(request, server, taken))
        files.add(Path(_TOKEN), secrets.token_urlsafe(24).encode())
    settings = files.config.source
    if not request.only_candidates and request.source not in settings.servers:
        raise OperationError(
            f"{files.home / CONFIGURATION} is for {', '.join(map(str, settings.servers))}, not {request.source}",
            Reason.CONFIGURATION,
            advice="Name one of these as the source, correct source.endpoints, or choose another directory with --to",
        )
    failover = _plan_failover(settings, request, server, has_nodes=has_nodes)
    accepted = settings.failover.accept_differences
    if request.accepted_differences and not has_failover(files, request):
        raise OperationError(
            "--accept-difference is for a cluster with failover",
            Reason.REQUEST,
            advice="Name a server with --candidate",
        )

    def edit(source: Document) -> None:
        # A configuration with ``user_file`` takes the name from there. `name_accounts` refuses another one.
        if request.user and "user_file" not in source:
            source["user"] = request.user
        source.setdefault("password_file", SOURCE_PASSWORD)
        if failover is not None:
            failover.apply(source)
        if added := [name for name in request.accepted_differences if name not in accepted]:
            source["failover"]["accept_differences"] = [*accepted, *dict.fromkeys(added)]

    files.change_source(edit)
    return isinstance(failover, _FirstFailoverEdit) and not has_nodes


def _new_configuration(request: PrepareRequest, server: ServerPlan, taken: Collection[int]) -> Document:
    """Return a configuration with which one node can be tried on this machine."""
    reading_id, serving_id = check.cluster_server_ids(taken)
    source: Document = {
        "endpoints": [str(request.source)],
        "user": request.user or USER,
        "password_file": SOURCE_PASSWORD,
        "server_id": reading_id,
    }
    if server.lacks_gtids:
        source["start"] = "current"  # once GTIDs are turned on, it will not send its older binlogs
    return {
        "node": {"name": TRIAL_SETTINGS["node.name"], "data_dir": TRIAL_SETTINGS["node.data_dir"]},
        "serve": {"listen": TRIAL_SETTINGS["serve.listen"], "server_id": serving_id},
        "admin": {"token_file": _TOKEN},
        "source": source,
    }


def _plan_failover(
    settings: SourceSettings, request: PrepareRequest, source: ServerPlan, *, has_nodes: bool
) -> _FailoverEdit | None:
    """Return the edit of the failover `settings` that the request asks for, or None if it asks for none."""
    failover = settings.failover
    # With ``--reads-only``, a server that is a candidate counts as new too, because it moves to the other list.
    listed = failover.read_replicas if request.reads_only else settings.servers
    added = [str(address) for address in request.candidates if address not in listed]
    turns_on = failover.mode == "off" and _asks_for_failover(request)
    is_standby = bool(request.standby_of or settings.standby.endpoints)  # all its servers are candidates
    if (turns_on or request.mode) and not is_standby and len(settings.servers) + len(added) < 2:
        raise OperationError("failover needs a server to promote", Reason.REQUEST, advice="Name one with --candidate")
    server_lists = _server_lists(failover, added, reads_only=request.reads_only)
    if turns_on:
        rejoin = request.rejoin
        if rejoin is None and "rejoin" not in failover.model_fields_set:
            rejoin = _default_rejoin(request, source, has_nodes=has_nodes)
        return _FirstFailoverEdit(request.mode or "manual", server_lists, rejoin)
    if request.mode or added or request.rejoin:
        return _FailoverEdit(request.mode or failover.mode, server_lists, request.rejoin)
    return None


def _server_lists(failover: Failover, added: Sequence[str], *, reads_only: bool) -> dict[str, list[str]]:
    """Return the lists of servers that change. A candidate that is added as a read replica stops being a candidate."""
    if not added:
        return {}
    candidates = [str(address) for address in failover.candidates]
    if not reads_only:
        return {"candidates": [*candidates, *added]}
    return {
        "read_replicas": [*map(str, failover.read_replicas), *added],
        "candidates": [name for name in candidates if name not in added],
    }


def _default_rejoin(request: PrepareRequest, source: ServerPlan, *, has_nodes: bool) -> str:
    """Return the ``rejoin`` with which failover starts if nobody has chosen one.

    A rewind needs write access to all tables, so it is the default only for a new cluster that is to act without a
    person, and only if the DBA's account can grant that access.
    """
    if has_nodes or request.mode != "automatic":
        return "clean"
    return "clean" if missing_to_grant(source.session, rewind_privileges(source.dialect)) else "rewind"


def add_first_user(files: ClusterFiles) -> None:
    """Add the user with which replicas log in, if the configuration names the default list, and that is missing."""
    default_list = files.home / USERS
    if files.shown(files.config.serve.users_file) == default_list and not exists(default_list):
        for name, content in replicas_account(require_tls=files.config.source.tls.is_required).items():
            files.add(Path(name), content)


def plan_tls(files: ClusterFiles, sessions: Sequence[DbaSession], *, is_new: bool) -> None:
    """Make a new cluster as strict about TLS as the DBA's login, and require TLS if all its servers offer that.

    The DBA's client certificate is not the nodes'.
    """
    session = sessions[0]
    tls = session.login.tls
    if is_new and not tls.is_required and all(one.connection.tls for one in sessions):
        tls = SourceTls(mode="required")
    modes = get_args(TlsMode)
    # The modes are ordered by strictness, so the nodes are already at least as strict.
    if modes.index(tls.mode) <= modes.index(files.config.source.tls.mode):
        return
    if not is_new:  # the cluster may have servers that this run cannot check
        session.observer.note(
            f"The option file asks for more than source.tls.mode: {files.config.source.tls.mode}, which "
            f"{files.home / CONFIGURATION} keeps. Change it there if the nodes should use {tls.mode}."
        )
        return
    settings = plan_login_tls(files, tls, SOURCE_CA, may_ask_password=bool(check.public_key(session)))
    files.change_source(lambda source: source.update(settings))
    if settings.get("get_public_key"):
        session.observer.note(describe_ca_trust(tls, "source"))


def plan_login_tls(files: ClusterFiles, tls: SourceTls, ca_name: str, *, may_ask_password: bool) -> Document:
    """Return the settings with which the nodes trust the same servers as an option file does, and add its CA.

    `may_ask_password`: the server has caching_sha2_password. If only the CA is verified, the nodes then need leave to
    send the password, because a public key is of no use inside TLS.
    """
    if tls.mode == SourceTls().mode:
        return {}
    settings: Document = {"tls": {"mode": tls.mode}}
    if tls.mode.startswith("verify") and tls.ca is not None:
        settings["tls"]["ca"] = ca_name
        files.set(Path(ca_name), read_certificates(tls.ca))
    if tls.mode == "verify-ca" and may_ask_password:
        settings["get_public_key"] = True
    return settings


def describe_ca_trust(tls: SourceTls, section: str) -> str:
    return (
        f"Like your client, the nodes will send their password to any server with a certificate from {tls.ca} "
        f"({section}.get_public_key). If that CA also signs other people's certificates, use VERIFY_IDENTITY."
    )


def name_accounts(
    files: ClusterFiles, request: PrepareRequest, servers: Sequence[ServerPlan]
) -> tuple[NodeAccount, NodeAccount | None]:
    """Return the account that reads the binlog, and with failover the one that manages servers: maybe the same."""
    settings = files.config.source
    failover = settings.failover
    is_on = failover.mode != "off"
    has_one_account = is_on and failover.admin_user_file is None
    reader = _account(files, servers, read_user(settings), settings.password_file, reads=True, manages=has_one_account)
    admin = reader if has_one_account else None
    if is_on and failover.admin_user_file is not None:
        user = _admin_name(files, failover.admin_user_file, request)
        if user == reader.user and failover.admin_password_file != settings.password_file:
            raise OperationError(
                f"both accounts would be named {user}", Reason.REQUEST, advice="Choose another name with --admin-user"
            )
        files.add(failover.admin_user_file, user.encode())
        admin = _account(files, servers, user, failover.admin_password_file, reads=user == reader.user, manages=True)
        if admin.reads:  # both settings name the same account
            reader = admin
    _refuse_unused_names(files, request, reader, admin)
    return reader, admin


def _admin_name(files: ClusterFiles, user_file: Path, request: PrepareRequest) -> str:
    """Return the name of the account that manages servers: that in its file, or else the requested or default one."""
    if not exists(user_file):  # as when this run turns failover on, and has yet to write the file
        return request.admin_user or ADMIN_USER
    user = text_files.read_text(user_file).strip()
    if not user or "\n" in user:
        raise OperationError(f"{files.shown(user_file)}: expected only the account's name", Reason.FILE)
    return user


def _refuse_unused_names(
    files: ClusterFiles, request: PrepareRequest, reader: NodeAccount, admin: NodeAccount | None
) -> None:
    """Refuse a --user or an --admin-user that differs from the account in the files."""
    for wanted, account in ((request.user, reader), (request.admin_user, admin)):
        if wanted and (account is None or account.user != wanted):
            has = "no failover" if account is None else f"the account {account.user}"
            raise OperationError(
                f"{files.home / CONFIGURATION} has {has}, so {wanted} would not be used",
                Reason.REQUEST,
                advice="Leave out the --user or --admin-user option that names it",
            )


def _account(
    files: ClusterFiles, servers: Sequence[ServerPlan], user: str, file: Path | None, *, reads: bool, manages: bool
) -> NodeAccount:
    """Return an account with the password in `file`. If that is missing, add it with one that the `servers` accept."""
    if file is None:
        raise OperationError(
            f"{files.home / CONFIGURATION} names no password file for {user}", Reason.CONFIGURATION, advice="Add one"
        )
    is_new = not exists(file)
    password = generate_password(server.variables for server in servers) if is_new else read_password(file)
    files.add(file, password)
    rewinds = manages and files.config.source.failover.rejoin == "rewind"
    purges = manages and files.config.source.failover.purge_binlogs is not None
    return NodeAccount(user, password, files.shown(file), is_new, reads, manages, rewinds, purges)


def plan_keys(files: ClusterFiles, keys: Mapping[Address, str], observer: Observer) -> None:
    """Add the servers' public keys, if the nodes need them. A server without one has ''."""
    settings = files.config.source
    keys = {address: key for address, key in keys.items() if key}
    # The nodes need no keys if TLS verifies the servers' names, or if they may ask a server for its key.
    if not keys or not pins_keys(settings):
        return
    if settings.public_key_file is None:
        files.change_source(lambda source: source.update(public_key_file=PUBLIC_KEYS))
    files.add_keys(settings.public_key_file or Path(PUBLIC_KEYS), list(keys.values()))
    for address, key in keys.items():
        observer.note_once(f"The public key of {address} has the SHA-256 fingerprint {fingerprint(key)}.")
