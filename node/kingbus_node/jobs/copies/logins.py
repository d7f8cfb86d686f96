"""Chooses the logins for the source and for donors, and logs in to a server that may have either's accounts."""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError
from kingbus_node.config.loader import configured_source
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import ON_KUBERNETES, Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, Refused
from kingbus_node.jobs.cluster_files.files import CONFIGURATION
from kingbus_node.jobs.cluster_files.layout import INSTALLED
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.roles import resolve
from kingbus_node.jobs.copies.sources import ExternalSource, OwnSource
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Message


class Endpoint(NamedTuple):
    """A server's address, and the login for it."""

    login: Login
    address: Address
    is_external: bool = False  # see `ClusterView.is_external`

    def log_in(self, job: Job, observer: Observer | None = None) -> DbaSession:
        """Open a session for a `job` that only reads, if the server is external."""
        assert not (self.is_external and job.runs_statements)
        return DbaSession(self.login, self.address, observer, job=job | Job.EXTERNAL if self.is_external else job)


def read_logins(context: JobContext, options: FillOptions) -> list[Login]:
    """Return the DBA's login, and after it the one for the source, if that is another. Raises OperationError."""
    file = options.source_defaults_file
    return [context.login] if file is None else [context.login, Login.read(file)]


class ServerLogins:
    """Chooses the login for the source, or for another server that is copied or compared. Raises OperationError.

    Usually, all have the source's accounts. In a standby, only the cluster's own servers get the DBA's login. Any other
    gets that of --source-defaults-file, or else the one with which the nodes read the source.
    """

    def __init__(self, context: JobContext, cluster: ClusterView, own: Login, options: FillOptions) -> None:
        """`own` is the DBA's login for the server that is filled or compared."""
        self._context = context
        self._cluster = cluster
        self._own = own
        self._options = options
        file = options.source_defaults_file
        self._given = None if file is None else Login.read(file)

    @property
    def for_copies(self) -> Login:
        """The login for a server that has got the accounts of a backup, or of one of the cluster's servers."""
        return (self._given or self._own) if self._cluster.source_kind.shares_accounts else self._own

    def endpoint(self, server: Address) -> Endpoint:
        cluster = self._cluster
        if not cluster.is_external(server):
            return Endpoint(self.for_copies, server)
        if server == cluster.source and cluster.follows_cluster:
            raise OperationError(
                f"the source {server} is another Kingbus cluster, which has no tables to copy or compare",
                Reason.BACKUP,
                advice="Name one of that cluster's database servers with --from, or for a comparison with --against, "
                "and give its login with --source-defaults-file",
            )
        donor_login = self._options.donor_login if server == self._options.donor else None
        return Endpoint(donor_login or self._given or self._nodes_login(), server, is_external=True)

    def _nodes_login(self) -> Login:
        settings = self._context.cluster.source_settings()
        if settings is None and ON_KUBERNETES.get():  # a Job has the nodes' files, even without --config
            settings = configured_source(INSTALLED / "config" / CONFIGURATION)
        summary = f"found no login for the external source {self._cluster.source}"
        advice = "Give one with --source-defaults-file, or run this where the cluster's files are"
        # The files on this machine may be those of another cluster.
        if settings is None or self._cluster.source not in settings.standby.endpoints:
            raise OperationError(summary, Reason.LOGIN, advice=advice)
        try:
            return Login.of_node(settings.for_external_source())
        except Refused as error:  # this machine cannot read the file with the user or the password
            raise OperationError(summary, Reason.LOGIN, cause=error, advice=advice) from error


def external_source(client: AdminClient) -> ExternalSource | None:
    """Return the source, if a node says that its cluster is a standby. Raises AdminError if no leader names it."""
    is_standby = False
    with suppress(AdminError):  # a job that needs the cluster is going to report that
        is_standby = client.status(local=True).is_standby
    return ExternalSource(Address.parse(str(client.status().source.endpoint), MYSQL_PORT)) if is_standby else None


def node_account_host(client: AdminClient, settings: SourceSettings) -> str:
    """Return the host part of the nodes' accounts, on a server of the cluster that has these `settings`."""
    source = external_source(client) if settings.standby.endpoints else None
    return (source or OwnSource).account_host


def refuse_external_source(context: JobContext, server: Address) -> None:
    """Raise OperationError for the source of a standby. Call this before the DBA's login is sent to the server."""
    source = external_source(context.client)
    if source is not None and (server == source.address or resolve(server) & resolve(source.address)):
        raise OperationError(
            f"{server} is the source of this standby cluster, and Kingbus only reads it",
            Reason.IN_USE,
            advice="Name one of the cluster's own servers",
        )


def log_in(logins: Sequence[Login], server: Address, observer: Observer, option: str, job: Job) -> DbaSession:
    """Log in with the first of the `logins` that the server accepts. Raises OperationError and ServerError.

    `option` is the command's option for the file with the source's login, which the error mentions.
    """
    refusals = []
    for login in logins:
        try:
            return DbaSession(login, server, observer, job=job)
        except Refused as error:
            # The next login is tried only if the server does not accept this user and password. Another refusal,
            # such as of a locked account or an expired password, is reported at once.
            if error.code not in UNKNOWN_LOGIN:
                raise
            refusals.append(error)
    advice = (
        "If an earlier run has already loaded a copy there, the server has the source's accounts: give "
        f"{option} the login of one of its administrators"
    )
    raise OperationError(Message(refusals[0]), Reason.PRIVILEGES, advice=advice) from refusals[0]
