"""Installs MySQL's plugins, outside the binlog."""

from __future__ import annotations

from typing import Final

from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.variables import read_persisted

_SEMI_SYNC: Final = {"rpl_semi_sync_source": "semisync_source.so", "rpl_semi_sync_master": "semisync_master.so"}
"""The source's side of semi-sync, under its name since 8.0.26 and its older one. They exclude each other."""
_CORE_PREFIXES: Final = {"binlog", "performance_schema"}  # variables with these plugins' names are the server's own


def loaded_plugins(session: DbaSession) -> set[str]:
    query = "SELECT PLUGIN_NAME FROM information_schema.PLUGINS WHERE PLUGIN_STATUS = 'ACTIVE'"
    return {str(name) for (name,) in session.query(query)}


def install_risk(session: DbaSession, name: str) -> str:
    """Return why loading a plugin could hang a server that has clients, or ''.

    INSTALL PLUGIN applies the persisted variables of all plugins again, InnoDB's too. Meanwhile it takes two mutexes in
    the opposite order to a new connection (seen on 8.4.2).
    """
    loaded = {plugin.lower() for plugin in loaded_plugins(session)}
    if name in loaded:
        return ""
    prefixes = tuple(f"{plugin}_" for plugin in loaded - _CORE_PREFIXES)
    variable = min((one for one in read_persisted(session) if one.startswith(prefixes) or "." in one), default="")
    return variable and (
        f"installing the plugin {name} could hang {session.address} if a client connects at that moment, because "
        f"{variable} was set with SET PERSIST. To be safe, load the plugin with plugin-load-add in my.cnf"
    )


def warn_of_install_risk(session: DbaSession, name: str) -> None:
    if risk := install_risk(session, name):
        session.observer.note(f"Warning: {risk}.")


def install_plugin(session: DbaSession, name: str, library: str) -> None:
    """Load a plugin, even if the server is read-only, or a dump has registered the plugin without loading it."""
    unregister = f"DELETE FROM mysql.plugin WHERE name = {quote(name)}"
    run_while_read_only(session, unregister, f"INSTALL PLUGIN {name} SONAME {quote(library)}")


def semi_sync_plugin(session: DbaSession) -> str | None:
    """Return the name under which the server has loaded the source's side of semi-sync, if it has."""
    return next(iter(loaded_plugins(session).intersection(_SEMI_SYNC)), None)


def settle_semi_sync(session: DbaSession, loaded: str | None, copy: DbaSession, *, is_needed: bool) -> None:
    """Make a copied mysql.plugin name the semi-sync plugin that the server has `loaded`. If it has none, load the one
    that is named there, or that `is_needed`. `copy`: the server on which to read the copied table.
    """
    if not session.dialect.has_two_semi_sync_plugins:
        return
    names = ", ".join(map(quote, _SEMI_SYNC))
    forget = f"DELETE FROM mysql.plugin WHERE name IN ({names})"
    if loaded is not None:
        session.run(forget, f"INSERT INTO mysql.plugin VALUES ({quote(loaded)}, {quote(_SEMI_SYNC[loaded])})")
    elif is_needed or copy.value(f"SELECT 1 FROM mysql.plugin WHERE name IN ({names})"):
        session.run(forget)
        install_plugin(session, *next(iter(_SEMI_SYNC.items())))
