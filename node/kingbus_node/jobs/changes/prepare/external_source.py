"""The external source of a standby cluster: its section in the configuration, and the checks before any change.

Its account is the user's, and becomes the nodes' as it is. Nothing here changes that server.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.auth_plugins import pinned_keys
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job, check_privileges
from kingbus_node.dbserver.dba.session import first_login
from kingbus_node.dbserver.facts.binlog_retention import read_binlog_retention
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.changes.prepare import check
from kingbus_node.jobs.changes.prepare.configuration import describe_ca_trust, plan_login_tls
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.sessions import has_same_server, naming
from kingbus_node.jobs.cluster_files.files import ClusterFiles, Document, fingerprint, pins_keys
from kingbus_node.jobs.copies.source_setup import await_behaviour
from kingbus_node.jobs.copies.standby import Mismatch, find_replication_mismatch
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util.addresses import Address
from kingbus_node.util.pem import read_pem
from kingbus_node.util.problems import Message, Text

PASSWORD: Final = "standby.password"
_CA: Final = "standby-ca.pem"
_PUBLIC_KEYS: Final = "standby.pem"
_CLIENT_FILES: Final = {"cert": "standby-cert.pem", "key": "standby-key.pem"}
_LOGIN_KEYS: Final = ("user", "user_file", "password_file", "public_key_file", "get_public_key", "tls")


@dataclass(frozen=True, slots=True)
class _Endpoint:
    address: Address
    connection: ServerConnection


@contextlib.contextmanager
def open_external_source(addresses: Sequence[Address], login: Login, observer: Observer) -> Iterator[ExternalSource]:
    """Log in at each address of the source. Raises OperationError."""
    with contextlib.ExitStack() as stack:
        endpoints = []
        for address in dict.fromkeys(addresses):
            with naming(address), first_login():
                endpoints.append(_Endpoint(address, stack.enter_context(contextlib.closing(login.connect(address)))))
        yield ExternalSource(endpoints, login, observer)


class ExternalSource:
    """A server that someone else runs, or the nodes of another cluster. Methods raise OperationError.

    :ivar server_ids: the ids that it and its replicas use, and that no part of the standby may have
    :ivar hides_writer: it passes on the transactions of a server whose id it does not tell
    """

    def __init__(self, endpoints: Sequence[_Endpoint], login: Login, observer: Observer) -> None:
        self._endpoints = endpoints
        self._login = login
        self._observer = observer
        self._clusters: set[Address] = set()  # those that are Kingbus nodes
        self._keys: dict[Address, str] = {}
        self.server_ids: set[int] = set()
        self.hides_writer = False
        for endpoint in endpoints:
            with naming(endpoint.address):
                self._inspect(endpoint.address, endpoint.connection)

    def _inspect(self, address: Address, server: ServerConnection) -> None:
        self.server_ids |= check.used_server_ids(server)
        self.server_ids |= {int(writer) for writer in read_gtids(server).executed.writers() if writer.isdigit()}
        if read_variable(server, "kingbus_clusters"):
            self._clusters.add(address)
            self.hides_writer = True
            self.server_ids |= check.ids_of_cluster(read_identity(server).server_id)
        if key := check.public_key(server):
            self._keys[address] = key

    def refuse_own(self, servers: Sequence[ServerPlan]) -> None:
        """Refuse a source that is one of the cluster's own servers, which Kingbus would change."""
        for server in servers:
            for endpoint in self._plain_servers():
                with naming(endpoint.address):
                    is_same = has_same_server(server, endpoint.connection)
                if is_same:
                    raise OperationError(
                        f"{server.address} is the server that --standby-of names. Nothing was changed",
                        Reason.IN_USE,
                        advice="Name only new, empty servers as SOURCE and with --candidate",
                    )

    def plan_section(self, files: ClusterFiles) -> None:
        """Put the addresses and the login into ``source.standby``, with their files. Also raises OSError."""
        login = self._login
        section: Document = {
            "endpoints": [str(endpoint.address) for endpoint in self._endpoints],
            "user": login.user,
            "password_file": PASSWORD,
        }
        files.set(Path(PASSWORD), login.password)
        # Another cluster's nodes do not tell their keys, but may ask for the password as MySQL does.
        section |= plan_login_tls(files, login.tls, _CA, may_ask_password=bool(self._keys) or self.is_cluster)
        for key, name in _CLIENT_FILES.items():  # the account may require this certificate
            if (path := getattr(login.tls, key)) is not None:
                section.setdefault("tls", {})[key] = name
                files.set(Path(name), read_pem(path))

        def edit(source: Document) -> None:
            kept = {key: value for key, value in (source.get("standby") or {}).items() if key not in _LOGIN_KEYS}
            source["standby"] = kept | section

        files.change_source(edit)
        if section.get("get_public_key"):
            self._observer.note_once(describe_ca_trust(login.tls, "source.standby"))
        if pins_keys(files.config.source.for_external_source()):
            self._plan_keys(files)

    def _plan_keys(self, files: ClusterFiles) -> None:
        """Pin the keys of the option file, or else those that the source has shown."""
        keys = list(self._keys.values())
        if (named := self._login.public_key_file) is not None:
            with first_login():
                keys = [check.key_text(key) for key in pinned_keys(named)]
        else:
            for address, key in self._keys.items():
                self._observer.note_once(f"The public key of {address} has the SHA-256 fingerprint {fingerprint(key)}.")
        if keys:
            files.change_source(lambda source: source["standby"].update(public_key_file=_PUBLIC_KEYS))
            files.add_keys(Path(_PUBLIC_KEYS), keys)

    def check(self, settings: SourceSettings, servers: Sequence[ServerPlan], *, is_read: bool) -> None:
        """Refuse unless the nodes can replicate from it, and the `servers` can apply its transactions.

        `is_read`: the cluster may be reading from it now, so its entry among the replicas must not be replaced.
        """
        for endpoint in self._endpoints:
            self._observer.step(f"Check {endpoint.address}, without changing it")
            with naming(endpoint.address):
                for server in servers:
                    if mismatch := _find_mismatch(endpoint.connection, server):
                        summary = f"{endpoint.address} {mismatch.fact}. Nothing was changed"
                        raise OperationError(summary, Reason.SETTINGS, advice=mismatch.advice)
                info = check.check_source(endpoint.connection, settings.for_external_source(), register=not is_read)
            self.hides_writer |= info.replicates
            for warning in info.warnings:
                self._observer.note_once(f"Warning: {warning}.")

    def behaviour(self) -> Behaviour | None:
        """Return how it behaves, or None for another cluster, whose nodes are no database."""
        for endpoint in self._plain_servers():
            with naming(endpoint.address):
                return await_behaviour(endpoint.connection)
        return None

    def warn_if_undumpable(self) -> None:
        """Name the privileges that the account lacks for a fill, which may also use another login or a backup."""
        for endpoint in self._plain_servers():
            server = endpoint.connection
            with naming(endpoint.address):
                grants = read_grants(server)
            try:
                check_privileges(grants, server.dialect, Job.DUMP | Job.EXTERNAL, self._login.user, endpoint.address)
            except OperationError as error:
                self._observer.note(Message("Warning: to copy the data, ", error))

    @property
    def is_cluster(self) -> bool:
        """Whether it is another Kingbus cluster, whose nodes have no tables to copy."""
        return bool(self._clusters)

    def _plain_servers(self) -> list[_Endpoint]:
        return [endpoint for endpoint in self._endpoints if endpoint.address not in self._clusters]

    def check_login(self, settings: SourceSettings) -> None:
        """Log in as the nodes will, with the files that were written."""
        for endpoint in self._endpoints:
            address = self._login.route_by_name(endpoint.address)
            with naming(endpoint.address), check.log_in(address, settings.for_external_source()) as connection:
                for warning in connection.warnings:
                    self._observer.note_once(f"Warning: {warning}.")

    def work_left(self) -> Iterator[Text]:
        """Yield a sentence if the source keeps no binlogs, which only its administrator can change."""
        for endpoint in self._plain_servers():
            with naming(endpoint.address):
                retention = read_binlog_retention(endpoint.connection)
            if retention.seconds == 0:
                yield Message(
                    f"{endpoint.address} keeps its binlogs {retention.describe()}, so even a short outage of the "
                    f"cluster can leave a gap. {retention.remedy}."
                )


def _find_mismatch(source: ServerConnection, server: ServerPlan) -> Mismatch | None:
    """Return why one of the standby's servers could not apply the source's transactions."""
    theirs = source.dialect
    ours = server.dialect
    if theirs.flavor is not ours.flavor:
        return Mismatch(f"is {theirs.flavor}, and {server.address} is {ours.flavor}", f"Use {theirs.flavor} servers")
    has_gtids = not theirs.has_gtid_mode or read_variable(source, "gtid_mode") == "ON"
    if mismatch := find_replication_mismatch(theirs, ours, server.address, has_gtids=has_gtids):
        return mismatch
    names = read_variable(source, "lower_case_table_names")
    own_names = server.variables["lower_case_table_names"]
    if names is not None and (names == "0") != (own_names == "0"):
        return Mismatch(
            f"has lower_case_table_names = {names}, and {server.address} has {own_names}",
            f"Initialize {server.address} again with lower_case_table_names = {names}",
        )
    return None
