"""Accepts the differences between the database servers that an update of their option file causes.

The leader gives every server the source's settings, and promotes none that differs. That would undo or block a new
option, because the replicas get it first. So the changed options are accepted for as long as a pod has other options
than its template. A standby accepts none by itself: its servers must behave as the external source does.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kingbus_operator.api.types import Cluster
from kingbus_operator.planning.observed import Observed, ServerSetView
from kingbus_operator.planning.standby import is_standby

_CHARACTER_SETS: Final = "character_set_server", "collation_server"
_VARIABLES: Final = {
    "default_time_zone": ("time_zone",),
    "character_set_server": _CHARACTER_SETS,
    "collation_server": _CHARACTER_SETS,
    "ansi": ("sql_mode", "transaction_isolation"),
    "max_join_size": ("max_join_size", "sql_big_selects"),
}
"""The variables of the options that set others than their namesake. The chart's changed-variables.sh has them too."""
_OF_LOGINS: Final = frozenset(("mysql_native_password", "skip_name_resolve"))
"""These differences exist only if accounts would be locked out, which a line of the file does not say."""
_SERVER_SECTION: Final = re.compile(r"\[\s*(mysqld(-[\d.]+)?|server)\s*\]", re.IGNORECASE)
_OPTION: Final = re.compile(r"([-.\w]{1,64})\s*(?:=\s*(.*)|#.*)?", re.ASCII)
_PREFIXES: Final = re.compile(r"^((loose|skip|disable|enable)_)+")
_MAX_LINES: Final = 1000  # a tenant writes the file, and all clusters share the operator


def with_changed_options_accepted(cluster: Cluster, observed: Observed) -> Cluster:
    """Return the cluster with `variables_to_accept` added to its accepted differences."""
    if not (changed := variables_to_accept(cluster, observed)):
        return cluster
    source = cluster.spec.source
    accepted = [*dict.fromkeys([*(source.failover.accept_differences or ()), *changed])]
    source = source.model_copy(update={"failover": source.failover.model_copy(update={"accept_differences": accepted})})
    return replace(cluster, spec=cluster.spec.model_copy(update={"source": source}))


def variables_to_accept(cluster: Cluster, observed: Observed) -> list[str]:
    """Return the variables that the current update of the servers changes."""
    standby = is_standby(observed)
    may_be_standby = cluster.spec.source.standby is not None if standby is None else standby
    return [] if may_be_standby or observed.server_set is None else _changed_by_update(observed.server_set)


def _changed_by_update(found: ServerSetView) -> list[str]:
    outdated = {pod.option_file for pod in found.pods} - {found.option_file}
    return sorted({name for text in outdated for name in changed_variables(text, found.option_file)} - _OF_LOGINS)


def changed_variables(old: str, new: str) -> set[str]:
    """Return the variables whose options were added, changed or removed between two option files."""
    changed = {option for option, _ in dict(_server_options(old)).items() ^ dict(_server_options(new)).items()}
    # `skip_name_resolve` is a variable, but `skip_autocommit` only turns one off.
    names = changed | {_PREFIXES.sub("", option) for option in changed}
    return {variable for name in names if name for variable in _VARIABLES.get(name, (name,))}


def _server_options(text: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the value of each option that the server reads."""
    is_for_server = False
    for line in map(str.strip, text.split("\n")[:_MAX_LINES]):
        if line.startswith("["):
            is_for_server = _SERVER_SECTION.match(line) is not None
        elif is_for_server and (option := _OPTION.fullmatch(line)):
            yield option[1].lower().replace("-", "_").removeprefix("loose_"), option[2] or ""
