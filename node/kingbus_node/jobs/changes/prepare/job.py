"""The job of ``kingbus source prepare``: it logs in, and chooses the preparation for this kind of source."""

import contextlib
from collections.abc import Sequence
from functools import partial

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.jobs.changes.prepare import (
    configuration,
    standby,
)
from kingbus_node.jobs.changes.prepare.external_source import ExternalSource, open_external_source
from kingbus_node.jobs.changes.prepare.own_source import OwnSourcePreparation
from kingbus_node.jobs.changes.prepare.preparation import Preparation, PrepareResult
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.sessions import naming, open_replica, open_servers, refuse_second_name
from kingbus_node.jobs.changes.prepare.standby_servers import StandbyPreparation
from kingbus_node.jobs.cluster_files.files import ClusterFiles, locked
from kingbus_node.jobs.context import JobContext
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


def prepare_source(context: JobContext, request: PrepareRequest) -> PrepareResult:
    """Prepare the servers, and write the cluster's files. Raises OperationError, ConfigError and OSError."""
    with locked(request.directory):
        return prepare_servers(context, request, ClusterFiles(request.directory), context.login)


def prepare_servers(context: JobContext, request: PrepareRequest, files: ClusterFiles, login: Login) -> PrepareResult:
    """Do the work of `prepare_source` on files that the caller has locked."""
    failover = configuration.has_failover(files, request)
    observer = context.observer
    if failover and request.members:
        raise OperationError(
            "--member is for a source that another system fails over, but this cluster uses Kingbus's own failover",
            Reason.REQUEST,
            advice="Name the server with --candidate instead",
        )
    if request.standby_of:
        standby.refuse_options(files, request)
    addresses = configuration.servers_to_prepare(files, request)
    with (
        open_servers(addresses, login, observer, failover=failover, logins=request.logins) as servers,
        contextlib.ExitStack() as stack,
        naming(addresses[0]),
    ):
        listed = files.config.source.servers if files.exists else ()
        for server in servers if request.only_candidates else servers[1:]:
            if server.address not in listed:
                refuse_second_name(server, [address for address in listed if address not in addresses], login)
        external = None
        if request.standby_of:
            external_login = Login.read(request.standby_defaults_file)
            external = stack.enter_context(open_external_source(request.standby_of, external_login, observer))
            external.refuse_own(servers)
        is_standby = standby.is_standby(context.client, files, request, servers)
        if external is not None and not is_standby:
            return _add_standby_section(request, files, servers, external)
        preparation: Preparation
        if is_standby:
            preparation = StandbyPreparation(request, files, servers, external)
        else:
            open_server = partial(open_replica, login=login, observer=observer, stack=stack)
            preparation = OwnSourcePreparation(request, files, servers, open_server)
        if failover or request.gtids:
            preparation.find_cluster(context.client)
        return preparation.run()


def _add_standby_section(
    request: PrepareRequest, files: ClusterFiles, servers: Sequence[ServerPlan], external: ExternalSource
) -> PrepareResult:
    """Write only ``source.standby``, for a running cluster that has its own source."""
    if files.config.source.failover.mode == "off":
        raise OperationError(
            "the cluster has its own source, and can hand over only with failover. Nothing was changed",
            Reason.SETTINGS,
            advice=Message("First run ", suggest("candidates add", "HOST:PORT")),
        )
    session = servers[0].session
    external.plan_section(files)
    external.check(files.config.source, servers, is_read=True)
    if files.changes:
        session.observer.step(f"Write {', '.join(map(str, files.changes))}")
        session.perform(files.write, preview=lambda: None)
    session.after_changes(lambda: external.check_login(files.config.source))
    return PrepareResult(files, servers, is_running=True, hands_over_to=request.standby_of)
