"""Reads every file that a configuration names, with the loaders that a node uses, for ``kingbus config check``."""

import contextlib
import logging
import re
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from logging.handlers import BufferingHandler
from pathlib import Path

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.cluster.options import PeerTlsError, TlsFiles
from kingbus_node.cluster.transport.tls import PeerTls
from kingbus_node.config.loader import ConfigError, effective_settings, load
from kingbus_node.config.preferences import unmanaged_preferences
from kingbus_node.config.schema import AdminTls, ArchiveSettings, Config, ServeTls, SourceSettings, SourceTls
from kingbus_node.dbserver.client.auth_plugins import pinned_keys
from kingbus_node.dbserver.client.connection import read_password, read_user
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import Refused
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles, Document, write_private
from kingbus_node.jobs.cluster_files.layout import settings_of
from kingbus_node.jobs.cluster_files.yaml_edit import to_yaml
from kingbus_node.jobs.cluster_files.zones import placement_warnings
from kingbus_node.serve import users
from kingbus_node.serve.passthrough.route import reserved_user_message, reserved_users
from kingbus_node.serve.sql.privileges import ALL
from kingbus_node.util import pem
from kingbus_node.util.certificates import earliest_expiry
from kingbus_node.util.files import exists
from kingbus_node.util.problems import Message
from kingbus_node.util.text_files import password_hint
from kingbus_node.util.tokens import TokenError, TokenFile, read_only_tokens


@dataclass(slots=True)
class Findings:
    """The result of a check: problems, warnings, the effective settings, and the users (without their secrets)."""

    settings: dict[str, object]
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    users: list[Document] = field(default_factory=list)
    filters: dict[str, TableFilter | None] = field(default_factory=dict)  # by user

    @contextlib.contextmanager
    def checking(self, *failures: type[Exception], about: str = "") -> Iterator[None]:
        """Record any of `failures` as a problem. `about` names the setting, for errors that do not."""
        try:
            yield
        except failures as error:
            self.problems.append(f"{about}: {error}" if about else str(error))


def check_node_file(
    path: Path, warn: Callable[[str], object], environment: Mapping[str, str] | None = None
) -> Findings:
    """Check a node's configuration and its files. Raises ConfigError with all problems.

    `environment` has the variables that override settings. None stands for those of this process.
    """
    config = load(path, environment, warn=warn)
    findings = check_files(config)
    # Scheduled backups are on while this option file exists.
    if exists(login := path.parent / layout.BACKUP_LOGIN):
        with findings.checking(OperationError):
            Login.read(login)
        if config.archive.url is None:
            findings.problems.append(f"{login} turns on scheduled backups, which need archive.url")
    for warning in findings.warnings:
        warn(warning)
    if findings.problems:
        raise ConfigError(str(path), findings.problems)
    return findings


def check_directory(files: ClusterFiles, warn: Callable[[str], object]) -> Findings:
    """Check what each host would get, and return the findings for the one that overrides least. Raises ConfigError,
    OperationError and OSError.
    """
    if not files.hosts:  # before ``kingbus setup``, the directory has the files of a single node
        return check_node_file(files.directory / CONFIGURATION, warn)
    files.refuse_conflicts()
    hosts = sorted(files.hosts, key=lambda one: len(files.overrides(one)))
    findings = [_check_host(files, host, warn) for host in hosts]
    for warning in placement_warnings(files):
        warn(warning)
    if others := [host for host in hosts[1:] if files.overrides(host)]:
        warn(f"these are the settings of {hosts[0]}. Some differ on {', '.join(others)}")
    return findings[0]


def _check_host(files: ClusterFiles, host: str, warn: Callable[[str], object]) -> Findings:
    """Check a private copy of a host's files, because its directory may still lack the edits of the shared ones."""
    configuration = to_yaml(layout.nest(settings_of(to_yaml(files.document(host)))))
    with tempfile.TemporaryDirectory() as copy:

        def restore_paths(text: str) -> str:
            """Name the user's files in place of their copies, which the node's loaders put into their messages."""
            return re.sub(rf"{re.escape(copy)}/([\w./-]*)", lambda name: str(files.file_of(host, Path(name[1]))), text)

        for name, content in (files.contents(host) | {CONFIGURATION: configuration}).items():
            write_private(Path(copy, name), content)
        try:
            findings = check_node_file(Path(copy, CONFIGURATION), lambda text: warn(restore_paths(text)), {})
        except ConfigError as error:
            problems = [Message(problem).edit_text(restore_paths) for problem in error.problems]
            raise ConfigError(f"the files for {host}", problems) from error
        settings = layout.flatten(findings.settings).items()
        findings.settings = layout.nest(
            {key: restore_paths(one) if isinstance(one, str) else one for key, one in settings}
        )
        return findings


def check_files(config: Config) -> Findings:
    """Load every file that `config` names, and return all problems rather than only the first."""
    findings = Findings(effective_settings(config))
    _check_users(config.serve.users_file, reserved_users(config.source), findings)
    _check_source(config.source, findings)
    findings.warnings += unmanaged_preferences(config.source)
    _check_tls(config, findings)
    _check_archive(config.archive, findings)
    if config.admin.token_file is not None:
        with findings.checking(TokenError):
            _check_tokens(config.admin.token_file, config.admin.read_token_file)
    return findings


def _check_tokens(admin_file: Path, read_file: Path | None) -> None:
    token = TokenFile(admin_file).read()
    if read_file is not None and token in read_only_tokens(read_file):
        raise TokenError(f"admin.read_token_file {read_file} has the admin token: expected a token of its own")


def _check_users(path: Path, reserved: tuple[str, ...], findings: Findings) -> None:
    """Load the users, and add them and their problems to `findings`. `reserved` are Kingbus's own accounts."""
    logged = BufferingHandler(capacity=2**31)  # the loader logs listed users whose password file is missing
    logged.setLevel(logging.WARNING)
    users.logger.addHandler(logged)
    with findings.checking(users.UsersError, about="serve.users_file"), contextlib.ExitStack() as stack:
        stack.callback(users.logger.removeHandler, logged)
        accounts, _ = users.load_users(path)
        findings.warnings += [f"serve.users_file: {record.getMessage()}" for record in logged.buffer]
        findings.warnings += users.filter_warnings(accounts)
        findings.problems += [f"serve.users_file: {mistake}" for mistake in users.filter_mistakes(accounts).values()]
        findings.filters = {name: user.tables for name, user in accounts.items()}
        if not accounts:
            findings.warnings.append(f"serve.users_file: {path} has no users, so no replica can log in")
        for name, user in accounts.items():
            privileges = ["ALL"] if user.privileges == ALL else sorted(map(str, user.privileges))
            findings.users.append(
                {
                    "user": name,
                    "has_password": not user.empty,
                    "require_tls": user.require_tls,
                    "privileges": privileges,
                    "query_as": None if user.query_as is None else user.query_as.user,
                    "tables": None if user.tables is None else _describe_filter(user.tables),
                    "uncompress_events": user.uncompress_events,
                    "keep_table_ids": user.keep_table_ids,
                }
            )
            if user.query_as is not None and user.query_as.user in reserved:
                findings.problems.append(
                    f"serve.users_file: user {name!r}: {reserved_user_message(user.query_as.user)}"
                )
            if user.hint:  # a warning about its password
                findings.warnings.append(f"user {name!r}: {user.hint}")


def _check_source(source: SourceSettings, findings: Findings) -> None:
    """Read the names and passwords of the nodes' accounts, and the servers' public keys."""
    failover = source.failover
    for prefix, user_file, password_file in (
        ("source.", source.user_file, source.password_file),
        ("source.failover.admin_", failover.admin_user_file, failover.admin_password_file),
        ("source.standby.", source.standby.user_file, source.standby.password_file),
    ):
        with findings.checking(Refused):
            read_user(source.model_copy(update={"user_file": user_file}), f"{prefix}user_file")
        with findings.checking(Refused):
            password = read_password(password_file, f"{prefix}password_file")
            if password_file is not None and (hint := password_hint(password)):
                findings.warnings.append(f"{prefix}password_file: the password in {password_file} {hint}")
    if source.public_key_file is not None:
        with findings.checking(Refused):
            pinned_keys(source.public_key_file)
    if source.standby.public_key_file is not None:
        with findings.checking(Refused, about="source.standby"):
            pinned_keys(source.standby.public_key_file)


def _check_tls(config: Config, findings: Findings) -> None:
    """Load each certificate with its key, and each CA. Warn of certificates that have expired."""
    raft = config.raft.tls
    if raft.ca is not None and raft.cert is not None and raft.key is not None:
        with findings.checking(PeerTlsError):
            PeerTls(TlsFiles(raft.ca, raft.cert, raft.key))
    others: dict[str, ServeTls | SourceTls | AdminTls] = {
        "serve": config.serve.tls,
        "source": config.source.tls,
        "source.standby": config.source.standby.tls,
        "admin": config.admin.tls,
    }
    for name, tls in others.items():
        if tls.cert is not None:
            setting = f"{name}.tls: expected a certificate in {tls.cert} and its private key in {tls.key}, in PEM"
            with findings.checking(OSError, about=setting):
                pem.load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), tls.cert, tls.key)
    authorities = {name: tls.ca for name, tls in others.items()} | {"archive": config.archive.tls.ca}
    for name, ca in authorities.items():
        if ca is not None:
            with findings.checking(OSError, about=f"{name}.tls.ca: expected CA certificates in {ca}, in PEM"):
                pem.client_context(ca)
    for name, cert in ({"raft": raft.cert} | {name: tls.cert for name, tls in others.items()}).items():
        if cert is not None and (expiry := earliest_expiry([cert])) is not None and expiry < time.time():
            when = datetime.fromtimestamp(expiry, UTC)
            findings.warnings.append(f"{name}.tls.cert: {cert} expired on {when:%Y-%m-%d}. Replace it")


def _check_archive(archive: ArchiveSettings, findings: Findings) -> None:
    if archive.credentials_file is not None:
        from kingbus_node.archive.store_errors import BucketError
        from kingbus_node.archive.stores import check_credentials

        with findings.checking(BucketError):
            check_credentials(archive)
    if archive.encryption.key_file is not None:
        from kingbus_node.archive.format import Keys, KeysError, ObjectError

        # A KeysError is an ObjectError that names the setting itself.
        with findings.checking(ObjectError, about="archive.encryption.key_file"), findings.checking(KeysError):
            Keys.read(archive.encryption.key_file)


def _describe_filter(tables: TableFilter) -> dict[str, object]:
    return {key: list(value) if isinstance(value, tuple) else value for key, value in asdict(tables).items()}
