"""Finds the nodes of a cluster's directory, and checks that they are the cluster that the CLI talks to."""

import contextlib
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from kingbus_node.admin.status import admin_url
from kingbus_node.api.client import AdminClient
from kingbus_node.api.cluster import ConfigStatus, Status
from kingbus_node.api.connection import AdminError
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files.apply.delivery import Delivery
from kingbus_node.jobs.cluster_files.apply.machine import in_parallel
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles, pins_keys
from kingbus_node.jobs.cluster_files.layout import NO_HOST
from kingbus_node.source.settings import describe_dropped_source, drops_source
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import is_file
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import shell_words, suggest


@dataclass(slots=True)
class DirectoryNode:
    """A node that gets its files from the cluster's directory.

    :ivar urls: those at which its admin API may be
    :ivar delivery: a node that reads the directory itself needs none
    """

    name: str
    host: str
    urls: list[str]
    files: ClusterFiles
    cli: AdminClient
    delivery: Delivery | None = None
    status: Status | None = None
    """Its own status, or None if it has not responded."""
    reads: Path | None = None
    """The configuration file that it reads, or None if it has not said."""
    waiting: Sequence[str] = ()
    """The settings that wait for its restart."""

    @property
    def label(self) -> str:
        return self.host or self.name

    @property
    def configuration(self) -> Path:
        return self.files.directory / self.host / CONFIGURATION

    @property
    def serve_address(self) -> Address:
        """The address at which replicas reach the node, according to its file. For a node without a `host`, the host is
        that of its admin API.
        """
        serve = self.files.config_of(self.host).serve
        return serve.advertise or Address(self.host or urlsplit(self.urls[0]).hostname or "", serve.listen.port)

    def client(self, url: str = "") -> AdminClient:
        """Return a client with the token and the CA that the directory has now, or else with the CLI's."""
        admin = self.files.config_of(self.host).admin
        return self.cli.at(url or self.urls[0], self._own_copy(admin.token_file), self._own_copy(admin.tls.ca))

    def _own_copy(self, path: Path | None) -> Path | None:
        """Return the directory's copy of a file that the node's configuration names, or None if there is none."""
        if path is None:
            return None
        file = self.files.file_of(self.host, path)
        return file if is_file(file) else None

    def ask_status(self) -> Status:
        """Return the node's own status, and prefer the URL that gave it. Raises AdminError."""
        failures = []
        for url in list(self.urls):
            try:
                status = self.client(url).status(local=True)
            except AdminError as error:
                failures.append(error)
            else:
                self.urls = list(dict.fromkeys((url, *self.urls)))
                self._note(status.config)
                return status
        # A node has no URL if its admin API listens on loopback, on another machine.
        raise failures[0] if failures else AdminError("its admin API listens only on loopback")

    def probe(self) -> None:
        """Find out whether the node runs, and which file it reads."""
        with contextlib.suppress(AdminError):
            self.status = self.ask_status()

    def reload(self) -> None:
        """Make the node read its files. Raises AdminError."""
        self.status = self.ask_status()
        self._note(self.client().reload_config())

    def _note(self, config: ConfigStatus | None) -> None:
        """Record what the node has reported about its configuration."""
        self.waiting = () if config is None else config.needs_restart
        self.reads = None if config is None else Path(config.path)

    @property
    def reads_directory(self) -> bool:
        return self.reads is not None and self.reads.resolve() == self.configuration.resolve()


def first_status(clients: Iterable[AdminClient]) -> Status | None:
    """Return the first status that knows a leader, or else any, or None if no node responds."""
    found = None
    for client in clients:
        with contextlib.suppress(AdminError):
            found = client.status()
            if found.leader is not None:
                break
    return found


def nodes_without_hosts(files: ClusterFiles, client: AdminClient) -> list[DirectoryNode]:
    """Return the cluster's nodes for a directory that has no hosts, as before ``kingbus setup``.

    Nothing can be delivered then, so they must read the directory's configuration. Raises OperationError.
    """
    status = client.status(local=True)
    urls = {member.name: member.admin for member in status.members}
    urls[status.node] = client.url
    nodes = [DirectoryNode(name, NO_HOST, [url] if url else [], files, client) for name, url in urls.items()]
    in_parallel(DirectoryNode.probe, nodes)
    for node in nodes:
        if node.reads is not None and not node.reads_directory:
            raise OperationError(
                f"{node.name} reads {node.reads}, not {node.configuration}, and {files.directory} has no hosts",
                Reason.CONFIGURATION,
                advice="Name the cluster's directory with --to, or change the nodes' files yourself",
            )
    return nodes


def nodes_of_hosts(files: ClusterFiles, client: AdminClient) -> tuple[list[DirectoryNode], list[str]]:
    """Return a node for each host, and the names of the cluster's members: none if no node tells them. Raises
    OperationError if `client` talks to another cluster.
    """
    nodes = []
    status = first_status([client])
    published = {member.address: member.admin for member in status.members} if status else {}
    addresses = set()
    for host in files.hosts:
        config = files.config_of(host)
        address = str(config.raft.advertise or config.raft.listen)
        addresses.add(address)
        # Until its restart, a node has the address that it has published.
        urls = dict.fromkeys(url for url in (admin_url(config, config.admin.listen), published.get(address)) if url)
        nodes.append(DirectoryNode(config.node.name, host, list(urls), files, client))
    in_parallel(DirectoryNode.probe, nodes)
    statuses = [node.status for node in nodes if node.status is not None]
    if status is None or not status.cluster_id:  # the CLI's node knows no cluster, so the hosts must tell the members
        status = next((one for one in statuses if one.leader), None)
    elif not _is_same_cluster(status, statuses, addresses):
        raise OperationError(
            f"{client.url} belongs to another cluster than the hosts in {files.directory}",
            Reason.CONFIGURATION,
            advice=f"Run `. {shell_words(files.directory / 'env')}`, or name that cluster's directory with --to",
        )
    members = status.members if status else ()
    return nodes, [member.name for member in members]


def _is_same_cluster(status: Status, of_hosts: Sequence[Status], raft_addresses: Collection[str]) -> bool:
    """Return whether a status is from the hosts' cluster: by its id, or if no host tells one, by a member's address."""
    if ids := {one.cluster_id for one in of_hosts if one.cluster_id}:
        return status.cluster_id in ids
    return any(member.address in raft_addresses for member in status.members)


def check_failover_ends_at_source(nodes: Sequence[DirectoryNode], *, is_released_script: bool) -> None:
    """Raise OperationError if the files turn failover off, and their endpoints lack the current source.

    That is a candidate after a promotion. A node that trusts servers by address would no longer log in to it.
    `is_released_script` says that ``install.sh`` or ``update.sh`` runs the command. Earlier releases did not ask their
    users to edit the endpoints, so a script is not refused if the nodes trust servers by their public keys.
    """
    leader = _leader_status(nodes)
    if leader is None or leader.failover == "off":
        return
    if not (source := leader.source.endpoint):  # the cluster has no source yet
        return
    for node in nodes:
        settings = node.files.config_of(node.host).source
        is_missing = settings.failover.mode == "off" and source not in map(str, settings.endpoints)
        if is_missing and not (is_released_script and pins_keys(settings)):
            raise OperationError(
                f"{node.files.directory} turns failover off, but its source.endpoints lacks the current source. "
                "Nothing was changed",
                Reason.CONFIGURATION,
                advice=f"Set source.endpoints to [{source}], and run this again",
            )


def check_source_stays_listed(nodes: Sequence[DirectoryNode]) -> None:
    """Raise OperationError if the files keep failover on, but leave out the current source, as after a typing error."""
    leader = _leader_status(nodes)
    # Without executed GTIDs, the cluster has stored nothing yet.
    if leader is None or leader.failover == "off" or leader.config is None or not leader.gtid.executed:
        return
    # The cluster was bootstrapped from an archive, and has no source yet.
    if leader.archive is not None and leader.archive.awaits_source:
        return
    source = leader.source.endpoint or ""
    for node in nodes:
        if drops_source(source, leader.config.servers, node.files.config_of(node.host).source):
            cause = Message(describe_dropped_source(source), ". Nothing was changed")
            raise OperationError(str(node.files.directory), Reason.CONFIGURATION, cause=cause)


def _leader_status(nodes: Sequence[DirectoryNode]) -> Status | None:
    """Return the leader's own status, or None if there is no leader or it has not responded."""
    return next((node.status for node in nodes if node.status and node.status.leader == node.name), None)


def check_members(files: ClusterFiles, nodes: Sequence[DirectoryNode], members: Sequence[str]) -> None:
    """Raise OperationError if a member has no directory, and so would miss every change."""
    if missing := [name for name in members if name not in {node.name for node in nodes}]:
        advice = Message(
            "Add its host with ", suggest("setup", "HOST"), ", or run ", suggest("members remove", missing[0])
        )
        raise OperationError(
            f"{files.directory} has no files for the member {missing[0]}", Reason.CONFIGURATION, advice=advice
        )
