"""Installs MySQL's plugins and components, outside the binlog and without risking a hang of the server.

Functions raise ServerError and OperationError.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.dialect import quote
from kingbus_node.jobs.copies.plugin_settings import (
    find_obstacle,
    install_lock,
    install_without_settings,
    restore_settings,
)
from kingbus_node.util.problems import Message, Problem
from kingbus_node.util.suggestions import suggest


class Plugin(NamedTuple):
    """A row of mysql.plugin."""

    name: str
    library: str

    @property
    def variable_prefix(self) -> str:
        return f"{self.name.lower()}_"


CLONE: Final = Plugin("clone", "mysql_clone.so")
SEMI_SYNC: Final = Plugin("rpl_semi_sync_source", "semisync_source.so")
OLD_SEMI_SYNC: Final = Plugin("rpl_semi_sync_master", "semisync_master.so")
"""The source's side of semi-sync under its only name before 8.0.26. The two exclude each other."""
_SEMI_SYNC: Final = {plugin.name: plugin for plugin in (SEMI_SYNC, OLD_SEMI_SYNC)}
_ARGUMENTS: Final = {CLONE: "clone", SEMI_SYNC: "semi-sync", OLD_SEMI_SYNC: "semi-sync"}  # of `source install-plugin`


def loaded_plugins(session: DbaSession) -> set[str]:
    query = "SELECT PLUGIN_NAME FROM information_schema.PLUGINS WHERE PLUGIN_STATUS = 'ACTIVE'"
    return {str(name) for (name,) in session.query(query)}


def install_risk(session: DbaSession, plugin: Plugin) -> Problem | None:
    """Return why a plugin that the server lacks cannot be installed safely, and what to do instead."""
    if plugin.name in loaded_plugins(session):
        return None
    obstacle = find_obstacle(session, [plugin.variable_prefix])
    if not obstacle:
        return None
    summary = (
        f"{session.address} could hang if a client connects while it installs the plugin {plugin.name}, because "
        f"{obstacle}"
    )
    advice = Message(f'Add the line "plugin-load-add = {plugin.library}" to [mysqld] in its my.cnf, and restart it')
    # ``source install-plugin`` knows only the clone and semi-sync plugins.
    if plugin in _ARGUMENTS:
        command = suggest("source install-plugin", session.address, _ARGUMENTS[plugin], "--accept-hang-risk")
        advice = Message(advice, ". To take the risk instead, run ", command)
    return Problem(Reason.PLUGIN, summary, advice=advice)


def install_plugin(session: DbaSession, plugin: Plugin, *, accepts_risk: bool = False) -> None:
    """Load a plugin unless it is loaded, even if the server is read-only, or a dump has registered the plugin."""
    statements = [_unregister(plugin), f"INSTALL PLUGIN {plugin.name} SONAME {quote(plugin.library)}"]
    with install_lock(session):
        restore_settings(session)
        if plugin.name in loaded_plugins(session):
            return
        risk = install_risk(session, plugin)
        if not risk:
            install_without_settings(session, statements, [plugin.variable_prefix])
        elif accepts_risk:
            run_while_read_only(session, *statements)
        else:
            raise OperationError(risk.summary, Reason.PLUGIN, advice=risk.advice)


def install_or_register(session: DbaSession, plugin: Plugin) -> None:
    """Load a plugin if that is safe, and otherwise make the server load it at its next start."""
    if obstacle := find_obstacle(session, [plugin.variable_prefix]):
        run_while_read_only(session, _unregister(plugin), _register(plugin))
        session.observer.note(
            f"Warning: restart {session.address} to load the plugin {plugin.name}. Installing it could hang the "
            f"server, because {obstacle}."
        )
    else:
        install_plugin(session, plugin)


def install_components(session: DbaSession, urns: Sequence[str]) -> None:
    """Load a group of components if that is safe, and otherwise make the server load it at its next start."""
    prefixes = [f"{urn.removeprefix('file://component_')}." for urn in urns]
    with install_lock(session):
        restore_settings(session)
        obstacle = find_obstacle(session, prefixes)
        if not obstacle:
            install_without_settings(session, [f"INSTALL COMPONENT {', '.join(map(quote, urns))}"], prefixes)
            return
    # An installation could hang the server, so the components are only registered.
    group = session.value("SELECT COALESCE(MAX(component_group_id), 0) + 1 FROM mysql.component")
    rows = ", ".join(f"({group}, {quote(urn)})" for urn in urns)
    run_while_read_only(session, f"INSERT INTO mysql.component (component_group_id, component_urn) VALUES {rows}")
    session.observer.note(
        f"Warning: restart {session.address} to load {', '.join(urns)}. Installing a component could hang the server, "
        f"because {obstacle}."
    )


def install_semi_sync(session: DbaSession, *, accepts_risk: bool = False) -> None:
    """Load the source's side of semi-sync, turned off, on a server that lacks it."""
    plugin = SEMI_SYNC if session.dialect.has_two_semi_sync_plugins else OLD_SEMI_SYNC
    install_plugin(session, plugin, accepts_risk=accepts_risk)
    session.run(f"SET GLOBAL {plugin.name}_enabled = OFF")  # an option with the prefix loose- may have set it


def semi_sync_plugin(session: DbaSession) -> str | None:
    """Return the name under which the server has loaded the source's side of semi-sync, if it has."""
    return next(iter(loaded_plugins(session).intersection(_SEMI_SYNC)), None)


def settle_semi_sync(session: DbaSession, loaded: str | None, copy: DbaSession, *, is_needed: bool) -> None:
    """Make the copied table mysql.plugin agree with the semi-sync plugin that the server runs.

    The plugin has an old and a new name, which exclude each other, and the copy may register the other one.

    :param loaded: the name under which the server has loaded the plugin, or None if it has not
    :param copy: the server on which to read the copied table. In a dry run, that can be the donor
    :param is_needed: the cluster has failover, so the server gets the plugin even if the copy does not register it
    """
    # Before MySQL 8.0.26, the plugin has only one name, and MariaDB has semi-sync built in.
    if not session.dialect.has_two_semi_sync_plugins:
        return
    restore_settings(session)
    names = ", ".join(map(quote, _SEMI_SYNC))
    forget = f"DELETE FROM mysql.plugin WHERE name IN ({names})"
    if loaded is not None:
        session.run(forget, _register(_SEMI_SYNC[loaded]))
    elif is_needed or copy.value(f"SELECT 1 FROM mysql.plugin WHERE name IN ({names})"):
        session.run(forget)
        install_or_register(session, SEMI_SYNC)


def _register(plugin: Plugin) -> str:
    return f"INSERT INTO mysql.plugin VALUES ({quote(plugin.name)}, {quote(plugin.library)})"


def _unregister(plugin: Plugin) -> str:
    return f"DELETE FROM mysql.plugin WHERE name = {quote(plugin.name)}"
