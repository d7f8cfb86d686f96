"""Carries out ``kingbus source install-plugin``."""

import contextlib
from dataclasses import dataclass
from typing import Literal

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.events import list_events
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.plugin_settings import restore_settings
from kingbus_node.jobs.copies.plugins import CLONE, install_plugin, install_semi_sync, loaded_plugins, semi_sync_plugin
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class InstallPluginRequest:
    server: Address
    plugin: Literal["semi-sync", "clone"]
    # ``--accept-hang-risk``: install it even if the server could hang when a client connects meanwhile.
    accepts_risk: bool = False


def install_server_plugin(context: JobContext, request: InstallPluginRequest) -> bool:
    """Install the plugin, and return whether the server lacked it. Raises OperationError and ServerError."""
    with first_login():
        session = DbaSession(context.login, request.server, context.observer, job=Job.PREPARE)
    with contextlib.closing(session):
        # An interrupted installation may have set persisted settings aside.
        restore_settings(session)
        if request.plugin == "clone":
            return _install_clone(session, accepts_risk=request.accepts_risk)
        # MariaDB has semi-sync built in, and MySQL may have loaded the plugin already.
        if session.dialect.is_mariadb or semi_sync_plugin(session):
            return False
        _refuse_held_events(session)
        install_semi_sync(session, accepts_risk=request.accepts_risk)
        return True


def _install_clone(session: DbaSession, *, accepts_risk: bool) -> bool:
    """Install the clone plugin, and return whether the server lacked it."""
    if not session.dialect.can_clone:
        raise OperationError(
            f"{session.address} cannot be cloned", Reason.SETTINGS, cause="that needs MySQL 8.0.24 or newer"
        )
    if CLONE.name in loaded_plugins(session):
        return False
    _refuse_held_events(session)
    install_plugin(session, CLONE, accepts_risk=accepts_risk)
    return True


def _refuse_held_events(session: DbaSession) -> None:
    """Refuse a server on which only super_read_only keeps scheduled events from running: an installation lifts it."""
    variables = session.variables()
    is_held = variables.get("super_read_only") == "ON" and variables["event_scheduler"] == "ON"
    if is_held and list_events(session, "STATUS = 'ENABLED'"):
        raise OperationError(
            f"{session.address} could run its scheduled events while super_read_only is lifted to install the plugin",
            Reason.SETTINGS,
            advice="Turn its event_scheduler off for that time",
        )
