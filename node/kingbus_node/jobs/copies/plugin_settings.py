"""Sets a MySQL server's persisted plugin settings aside while it installs a plugin or a component.

INSTALL PLUGIN applies the persisted dynamic variables of all plugins again, InnoDB's too. For that, it takes
LOCK_global_system_variables while it holds LOCK_plugin. A new connection takes them in the opposite order, and if the
two meet, the server hangs until it is killed. With no such variable persisted, there is nothing to apply.

So one batch resets those variables, installs, and persists them again. Their running values never change. Meanwhile a
record of them is in another persisted variable, from which the next command restores them after a crash.

Functions raise ServerError.
"""

import contextlib
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.locks import get_lock
from kingbus_node.dbserver.dba.session import LOCK_WAIT_TIMEOUT, DbaSession
from kingbus_node.dbserver.dba.settings import Settings, run_while_read_only
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.dbserver.markers import INSTALL_LOCK

RECORD_VARIABLE: Final = "report_password"
"""The persisted variable that holds the record: `RECORD_PREFIX` and a JSON object. Only a restart applies it."""
RECORD_PREFIX: Final = "kingbus settings "

_MAX_RECORD: Final = 1024  # performance_schema.persisted_variables cuts longer values
_LOCK_WAIT: Final = 5  # seconds
_ER_READ_ONLY_VARIABLE: Final = 1238
_PRIVILEGES: Final = ("SYSTEM_VARIABLES_ADMIN", "PERSIST_RO_VARIABLES_ADMIN")
_CORE_PREFIXES: Final = ("binlog_", "performance_schema_")  # these have a plugin's name, but are the server's own
_MOVABLE: Final = (
    *("innodb_", "myisam_", "temptable_", "mysqlx_", "clone_", "rpl_semi_sync_"),
    *("validate_password", "connection_control_"),
)
"""The variables that may be set aside. Those of other plugins may be secret, or depend on their order."""
_LIMIT_EACH_OTHER: Final = ("innodb_io_capacity", "innodb_io_capacity_max")


def find_obstacle(session: DbaSession, prefixes: Sequence[str]) -> str:
    """Return why `install_without_settings` is not possible, or ''. The new variables begin with the `prefixes`."""
    settings = _read_reapplied(session, prefixes)
    if not settings:  # an installation would apply no persisted setting, so it cannot hang
        return ""
    for name in settings:
        if not name.startswith(_MOVABLE):
            return f"{name} was set with SET PERSIST"
    cause = f"{min(settings)} was set with SET PERSIST"
    if missing := session.grants.missing(_PRIVILEGES):
        return f"{cause}, and {session.login.user} lacks {' and '.join(missing)} to set it aside"
    if not read_persisted(session).get(RECORD_VARIABLE, RECORD_PREFIX).startswith(RECORD_PREFIX):
        return f"{cause}, and so was {RECORD_VARIABLE}, in which Kingbus would save it"
    if len(_encode(_read_record(session) | settings)) > _MAX_RECORD:
        return "more settings of plugins are persisted than Kingbus can set aside"
    if settings.keys() >= set(_LIMIT_EACH_OTHER):
        # The server shows the order in which the running values were set, but not that of the persisted ones.
        running = session.variables()
        if any(running[name] != settings[name] for name in _LIMIT_EACH_OTHER):
            return f"the persisted {' and '.join(_LIMIT_EACH_OTHER)} differ from the running values"
    return ""


@contextlib.contextmanager
def install_lock(session: DbaSession) -> Iterator[None]:
    """Keep other commands from persisting the settings again too early. Also raises OperationError."""
    # The result is None on a server that forbids named locks, and then the command does without.
    if get_lock(session, INSTALL_LOCK, _LOCK_WAIT) is False:
        raise OperationError(
            f"another Kingbus command is installing a plugin on {session.address}",
            Reason.BUSY,
            advice="Try again when it has finished",
        )
    try:
        yield
    finally:
        with contextlib.suppress(QueryError, Disconnected):
            session.value(f"SELECT RELEASE_LOCK({quote(INSTALL_LOCK)})")


def install_without_settings(session: DbaSession, statements: Sequence[str], prefixes: Sequence[str]) -> None:
    """Run the statements that install, even on a read-only server. The caller holds `install_lock`, has called
    `restore_settings`, and has found no obstacle.
    """
    running = session.variables()
    settings = _read_record(session) | _read_reapplied(session, prefixes)
    # No variable of a plugin is persisted, so the installation cannot hang.
    if not settings:
        run_while_read_only(session, *statements)
        return
    # The server does not know a variable until its plugin is loaded: now for the `new` ones, later for the `unknown`.
    new = [name for name in settings if name not in running and name.startswith(tuple(prefixes))]
    unknown = {name: value for name, value in settings.items() if name not in running and name not in new}
    try:
        run_while_read_only(
            session,
            f"SET SESSION lock_wait_timeout = {_LOCK_WAIT}",  # a backup's lock must not keep the settings away for long
            _save_record(settings),
            # In reverse, so that restoring the missing ones keeps the order, wherever the batch stops.
            *(f"RESET PERSIST IF EXISTS {quote_name(name)}" for name in reversed(settings)),
            *statements,
            *(_set("PERSIST_ONLY", name, value) for name, value in settings.items() if name not in unknown),
            _save_record(unknown),
            *(_set("GLOBAL", name, settings[name]) for name in new),
        )
    except QueryError, Refused:
        # The batch has stopped at a failed statement, perhaps while the settings were set aside.
        restore_settings(session)
        raise
    except Disconnected:
        # Nothing can be restored without a connection. The next command does it, from the record.
        session.observer.note(
            f"Warning: {session.address} may lack its persisted {', '.join(settings)} until you run this command again."
        )
        raise
    finally:
        with contextlib.suppress(Disconnected):
            session.run(f"SET SESSION lock_wait_timeout = {LOCK_WAIT_TIMEOUT}")


def restore_settings(session: DbaSession) -> None:
    """Persist the settings that an interrupted installation has set aside, if any. Also raises OperationError."""
    if not _read_record(session):
        return
    with install_lock(session):
        persisted = read_persisted(session)
        running = session.variables()
        missing = {name: value for name, value in _read_record(session).items() if name not in persisted}
        known = {name: value for name, value in missing.items() if name in running}
        unknown = {name: value for name, value in missing.items() if name not in running}  # until their plugin loads
        if known:
            session.observer.step(f"Persist {', '.join(known)} on {session.address} again")
        statements = [_set("PERSIST_ONLY", name, value) for name, value in known.items()]
        statements.append(_save_record(unknown))
        # Only a restart applies the record. So the server has started without the settings, and needs them now too.
        if running[RECORD_VARIABLE] == persisted.get(RECORD_VARIABLE):
            statements += [_set("GLOBAL", name, value) for name, value in known.items() if running[name] != value]
        session.run(*statements)


def _read_reapplied(session: DbaSession, prefixes: Sequence[str]) -> Settings:
    """Return the persisted settings that an installation would apply, in the order in which they were set."""
    if not session.can_persist:
        return {}
    running = session.variables()
    plugins = tuple(
        f"{name}_".lower() for (name,) in session.query("SELECT PLUGIN_NAME FROM information_schema.PLUGINS")
    )

    def is_reapplied(name: str) -> bool:
        # The variable's plugin is not loaded, so it counts only if that is the one to be installed.
        if name not in running:
            return name.startswith(tuple(prefixes))
        is_of_plugin = name.startswith(plugins) and not name.startswith(_CORE_PREFIXES)
        is_of_component = "." in name
        return (is_of_plugin or is_of_component) and not _is_read_only(session, name)

    persisted = read_persisted(session)
    names = sorted(filter(is_reapplied, persisted))
    if len(names) > 1:  # a restart applies them in their order, and one can limit another
        query = "SELECT VARIABLE_NAME, SET_TIME FROM performance_schema.variables_info WHERE SET_TIME IS NOT NULL"
        times = {str(name): str(time) for name, time in session.query(query)}
        names.sort(key=lambda name: (name not in times, times.get(name, "")))
    return {name: persisted[name] for name in names}


def _is_read_only(session: DbaSession, name: str) -> bool:
    """Return whether only a restart applies a variable. No table says so, but the error of an invalid SET does."""
    try:
        session.query(f"SET GLOBAL {name} = (SELECT no_such_column)")
    except QueryError as error:
        return error.code == _ER_READ_ONLY_VARIABLE
    return False


def _set(scope: str, name: str, value: str) -> str:
    is_number = re.fullmatch(r"-?\d+(\.\d+)?", value, re.ASCII)
    return f"SET {scope} {name} = {value if is_number else quote(value)}"


def _encode(settings: Mapping[str, str]) -> str:
    return RECORD_PREFIX + json.dumps(settings, separators=(",", ":"))


def _save_record(settings: Mapping[str, str]) -> str:
    """Return the statement that saves the record of these settings, or deletes it if there are none."""
    if not settings:
        return f"RESET PERSIST IF EXISTS {RECORD_VARIABLE}"
    return _set("PERSIST_ONLY", RECORD_VARIABLE, _encode(settings))


def _read_record(session: DbaSession) -> Settings:
    """Return the settings that an interrupted installation has set aside. An unreadable record counts as none."""
    text = read_persisted(session).get(RECORD_VARIABLE, "")
    if not text.startswith(RECORD_PREFIX):
        return {}
    try:
        settings = dict(json.loads(text.removeprefix(RECORD_PREFIX)))
    except ValueError, TypeError:
        return {}
    return {name: str(value) for name, value in settings.items() if re.fullmatch(r"[\w.]+", name)}
