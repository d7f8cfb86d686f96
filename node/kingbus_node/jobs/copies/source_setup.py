"""Finds out how the source behaves, from a running server, a backup and the log. Functions raise ServerError."""

import re
import time
from dataclasses import replace
from typing import Final

from kingbus_node.dbserver.behaviour.definitions import reference_system_statements, server_statements
from kingbus_node.dbserver.behaviour.read import read_behaviour
from kingbus_node.dbserver.behaviour.variables import common_name, common_value
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries
from kingbus_node.store.behaviour import Behaviour, ServerSetup
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.source_variables import VariableValue, stored_variables

_TIMED_OUT: Final = (1969, 3024)  # on MariaDB and MySQL
_PATIENCE: Final = 60.0  # seconds
_OFFSET: Final = re.compile(r"[+-]\d\d:\d\d")


def await_behaviour(server: Queries) -> Behaviour:
    """Read a server's behaviour, also if its system tables are locked for a while, or the machine is busy."""
    give_up_at = time.monotonic() + _PATIENCE
    while True:
        try:
            return read_behaviour(server)
        except QueryError as error:  # the query itself has waited, so no pause is needed
            if error.code not in _TIMED_OUT or time.monotonic() > give_up_at:
                raise


def read_setup(server: Queries, metadata: Metadata, *, is_source: bool, with_passwords: bool) -> ServerSetup:
    """Read the setup of a server that is about to be copied. `metadata` is that of the log's end."""
    behaviour = await_behaviour(server)
    definitions = dict(reference_system_statements(server, behaviour))
    if with_passwords:
        definitions.update(server_statements(server, behaviour))
    logged = _logged_settings(metadata, behaviour) if is_source else {}
    outdated = {name: value for name, value in logged.items() if behaviour.settings.get(name, value) != value}
    return ServerSetup(behaviour, definitions, read_variable(server, "event_scheduler") == "ON", outdated)


def source_behaviour(metadata: Metadata, setup: ServerSetup | None, own: Behaviour) -> Behaviour:
    """Return how the source behaves at the log's `metadata`. `setup` is that of the donor or the backup.

    With failover, the log has the whole answer. Otherwise it has most settings, which are newer than a backup's and
    truer than a replica's. Where nothing is known, the copy's `own` behaviour stands in.
    """
    base = metadata.behaviour or (replace(own, unread=()) if setup is None else setup.behaviour)
    if base.unread and setup is not None:  # the copy's account may read more, or has just been granted that
        base = setup.behaviour
    logged = _logged_settings(metadata, base)
    if setup is not None:
        newer = {name for name, value in setup.outdated.items() if logged.get(name) == value}
        logged |= {name: setup.behaviour.settings[name] for name in newer}
    offsets = dict(base.offsets)
    if (zone := logged.get("time_zone")) and zone != base.settings.get("time_zone"):
        # The offsets of a named zone are not known, so it equals only a zone of the same name.
        known = {"SYSTEM": offsets.get("system_time_zone", ""), own.settings.get("time_zone"): own.offsets["time_zone"]}
        offsets["time_zone"] = zone if _OFFSET.fullmatch(zone) else known.get(zone, zone)
    return replace(base, settings={**base.settings, **logged}, offsets=offsets)


def source_runs_events(metadata: Metadata, setup: ServerSetup | None) -> bool:
    """Return whether the source had its event scheduler on."""
    if (variables := stored_variables(metadata)) is None:
        return metadata.event_scheduler or (setup is not None and setup.runs_events)
    return metadata.event_scheduler or _as_shown(variables.global_values.get("event_scheduler") or "") == "ON"


def _logged_settings(metadata: Metadata, like: Behaviour) -> dict[str, str]:
    """Return the log's values of the source's settings. Of its plain variables, only those that `like` has count."""
    if metadata.behaviour is not None:
        return dict(metadata.behaviour.settings)
    if (variables := stored_variables(metadata)) is None:
        return {}
    dialect = Dialect.of(like.version)
    # The log has None for an empty value too, and spells a fraction otherwise than the server does.
    values = {common_name(name): value for name, value in variables.global_values.items()}
    return {
        name: common_value(dialect, name, _as_shown(value))
        for name in like.settings
        if (value := values.get(name)) is not None and not isinstance(value, float)
    }


def _as_shown(value: VariableValue) -> str:
    return ("ON" if value else "OFF") if isinstance(value, bool) else str(value)
