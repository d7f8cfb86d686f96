"""Sets up a cluster on hosts: checks its source, and writes the files and scripts for its nodes."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.errors import Refused
from kingbus_node.jobs.changes.prepare import check
from kingbus_node.jobs.cluster_files.files import (
    CONFIGURATION,
    PUBLIC_KEYS,
    REPLICAS_PASSWORD,
    SOURCE_PASSWORD,
    ClusterFiles,
    known_hosts,
    locked,
    read_configuration,
    replicas_account,
)
from kingbus_node.jobs.cluster_files.layout import NO_HOST
from kingbus_node.jobs.cluster_files.setup import haproxy
from kingbus_node.jobs.cluster_files.setup.hosts import (
    SetupError,
    SharedSettings,
    add_backup_units,
    check_reachable,
    check_servers_ports,
    for_hosts,
    read_shared,
    resolve_hosts,
    shared_sections,
    write,
)
from kingbus_node.jobs.cluster_files.setup.scripts import INSTALL_SCRIPT, Scripts
from kingbus_node.jobs.cluster_files.zones import add_to_zones, placement_warnings
from kingbus_node.source.checks import SourceInfo
from kingbus_node.util import text_files
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import exists
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


@dataclass(frozen=True, slots=True)
class SetupRequest:
    """The arguments of ``kingbus setup``. `port` is the one on which the nodes serve replicas.

    If the directory already has hosts, `hosts` names either only new ones, or only existing ones to reinstall them.

    `ask_source` is called if the directory names no source. It learns whether some hosts are other machines, and
    returns the result of `probe_source`.

    `zones` has the nodes and servers to put into each zone.
    """

    directory: Path
    hosts: Sequence[str]
    port: int
    ask_source: Callable[[bool], tuple[str, SharedSettings]]
    zones: Mapping[str, Sequence[str]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class SetupResult:
    """The files that were written, as the command prints them.

    :ivar added: the hosts are new; otherwise the directory already had their files
    :ivar script: installs and starts the `hosts`
    :ivar environment: the file that points the CLI at the nodes
    :ivar first_script: the script that starts the cluster for the first time, if the directory has it
    :ivar trial: the commands that run all nodes on this machine instead, if several hosts are all this machine
    """

    directory: str
    hosts: list[str]
    added: bool
    script: str
    environment: str
    first_script: str | None
    replicas_password_file: str
    trial: str | None
    notes: list[str]


def is_prepared(directory: Path) -> bool:
    """Return whether a directory has the files of ``source prepare``, and no hosts yet."""
    return not known_hosts(directory) and exists(directory / CONFIGURATION)


def set_up_cluster(request: SetupRequest) -> SetupResult:
    """Write the files of the hosts that are new, and the scripts. Raises SetupError, OperationError, ServerError,
    CertificatesError, ConfigError, ValueError and OSError.
    """
    directory = request.directory
    hosts = request.hosts
    known = known_hosts(request.directory)
    is_adding = not set(hosts) <= set(known)
    _check_host_list(request, known, is_adding=is_adding)
    notes = []
    local = []  # those of the new hosts that are this machine
    # The directory already has hosts, so its source has been checked. This run adds hosts, or renews the scripts.
    if known:
        files = ClusterFiles(directory)
        files.refuse_conflicts()
        shared = read_shared(files)
        if is_adding:
            local = _check_further_hosts(files, hosts, shared)
    else:
        local = resolve_hosts(hosts, request.port)
        check_reachable(hosts)
        version, shared = _find_source(request, has_remote=len(local) < len(hosts))
        notes.append(f"Kingbus can replicate from {_first_source(shared.source).endpoints[0]}. It is {version}.")
    with locked(directory):
        if is_adding:
            check_servers_ports(hosts, shared)
            write(directory, hosts, shared)
        files = ClusterFiles(directory)
        add_backup_units(files)
        if request.zones:
            files.change_configuration(lambda document: add_to_zones(document, request.zones))
        files.write()
        scripts = Scripts(files, known, hosts, shared)
        scripts.write()
        notes += [*files.notes, *(f"Warning: {warning}." for warning in placement_warnings(files))]
        if request.zones and set(known) - set(hosts):
            notes.append("The other hosts get the zones when you next apply the configuration.")
        if haproxy_note := haproxy.write_configuration(files):
            notes.append(haproxy_note)
    return SetupResult(
        directory=str(directory),
        hosts=list(hosts),
        added=is_adding,
        script=str(scripts.script.absolute()),
        environment=str(scripts.environment),
        first_script=str(directory / INSTALL_SCRIPT) if exists(directory / INSTALL_SCRIPT) else None,
        replicas_password_file=str(files.home / REPLICAS_PASSWORD),
        trial=scripts.trial() if len(local) == len(hosts) > 1 else None,
        notes=notes,
    )


def _check_host_list(request: SetupRequest, known: Sequence[str], *, is_adding: bool) -> None:
    """Refuse an empty list, a repeated host, a mix of new and `known` hosts, and a new cluster of two hosts."""
    hosts = request.hosts
    if len(set(hosts)) < len(hosts) or (is_adding and set(hosts) & set(known)):
        more = f"; {request.directory} has files for {', '.join(known)}" if known else ""
        raise SetupError(f"expected each host once, and either only new hosts or only existing ones{more}")
    if not known and len(hosts) in (0, 2):
        raise SetupError("expected one host or three: with two, the loss of either would stop the cluster")
    if not hosts:
        raise SetupError(f"expected the hosts to add or to reinstall; {request.directory} has {', '.join(known)}")


def _check_further_hosts(files: ClusterFiles, hosts: Sequence[str], shared: SharedSettings) -> list[str]:
    """Check that new hosts can reach the source and the other nodes. Return those of them that are this machine."""
    local = resolve_hosts(hosts, shared.port, files.hosts)
    if shared.source_is_loopback and len(local) < len(hosts):
        advice = Message(
            "Switch to an address that all can reach with ",
            suggest("source switch", "HOST:PORT"),
            f", and put it into {files.home / CONFIGURATION}",
        )
        raise SetupError("the source has a loopback address, which nodes on other machines cannot reach", advice=advice)
    check_reachable([*files.hosts, *hosts])
    return local


def _find_source(request: SetupRequest, *, has_remote: bool) -> tuple[str, SharedSettings]:
    """Check the source that ``source prepare`` has written to the directory, or else ask the user for one.

    Return the server's description and the shared settings. `has_remote`: some hosts are other machines.
    """
    if not is_prepared(request.directory):
        return request.ask_source(has_remote)
    version, shared = _take_prepared(request.directory, request.port)
    if shared.source_is_loopback and has_remote:
        raise SetupError(
            f"{request.directory / CONFIGURATION} names a server by a loopback address, which other hosts cannot "
            "reach. Use an address that all nodes can reach"
        )
    return version, shared


def probe_source(endpoint: Address, user: str, password: Path, port: int) -> tuple[str, SharedSettings]:
    """Check that a cluster can replicate from `endpoint`. Return the server's description and the shared settings.

    The server's public key is trusted on first use, as `mysql` does, and is pinned from then on. Raises ServerError.
    """
    settings = SourceSettings(endpoints=(endpoint,), user=user, password_file=password, get_public_key=True)
    with check.log_in(endpoint, settings) as connection:
        try:
            reading, serving = check.cluster_server_ids(check.used_server_ids(connection))
            info = check.check_source(connection, settings.model_copy(update={"server_id": reading}))
            key = check.public_key(connection)
        except Refused as error:
            if error.code is None:  # Kingbus has refused the server, so no privilege is missing
                raise
            grant = f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}"
            raise SetupError(Message(error), advice=f"Run on the source: {grant}") from error
    source = {"endpoints": [str(endpoint)], "user": user, "password_file": SOURCE_PASSWORD, "server_id": reading}
    if info.tls:
        source["tls"] = {"mode": "required"}
    written = {SOURCE_PASSWORD: text_files.read_password(password), **replicas_account(require_tls=bool(info.tls))}
    # MariaDB and MySQL 5.7 have no such key.
    if key:
        source["public_key_file"] = PUBLIC_KEYS
        written[PUBLIC_KEYS] = key.encode()
    return _describe(info), for_hosts(port, {"serve": {"server_id": serving}, "source": source}, written)


def _take_prepared(directory: Path, port: int) -> tuple[str, SharedSettings]:
    """Like `probe_source`, for the files that ``source prepare`` has written. Also raises ConfigError."""
    document, config = read_configuration(directory)
    settings = _first_source(config.source)
    with check.log_in(settings.endpoints[0], settings) as connection:
        info = check.check_source(connection, settings)
    prepared = ClusterFiles(directory)
    # Only the files that the configuration names go to the hosts. The directory may hold others.
    written = {name: (directory / name).read_bytes() for name in prepared.named(NO_HOST)}
    return _describe(info), for_hosts(port, shared_sections(document), written)


def _first_source(settings: SourceSettings) -> SourceSettings:
    """Return the settings with which a new cluster reads its source, which for a standby is the external one."""
    return settings.for_external_source() if settings.standby.endpoints else settings.for_listed_servers()


def _describe(info: SourceInfo) -> str:
    return "; ".join((f"{info.flavor} {info.dialect.version_text}", *info.warnings))
