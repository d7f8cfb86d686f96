"""Plans the statements that set up parallel apply on a server, or take that back, and runs them.

The server itself tells what Kingbus has changed, so any command can take it back, from any machine. MySQL has a record
in a persisted variable, such as ``kingbus-replaced workers=0* tracking``. A bare word is a variable that had been left
at its default. Otherwise the DBA's value follows, with a star if it was persisted. The word ``serial`` takes the
place of ``workers`` if Kingbus has set `ONE_WORKER`. MariaDB can persist nothing, and is recognized by `MARIADB_QUEUE`.

Functions raise ServerError.
"""

import contextlib
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kingbus_node.dbserver.cascades import INIT_REPLICA, lacks_cascade_loading
from kingbus_node.dbserver.chosen_settings import read_chosen, signature_variable
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.variables import Variables, read_persisted, read_set_since_start, read_variables
from kingbus_node.dbserver.markers import RESTART_MARK
from kingbus_node.dbserver.parallel_apply import (
    COMMIT_ORDER,
    ONE_WORKER,
    PARALLEL_TYPE,
    PARALLEL_VARIABLES,
    THREADS,
    WORKERS,
    default_settings,
    has_few_workers,
    has_workers,
    known_settings,
    parallel_settings,
)
from kingbus_node.dbserver.parallel_safety import (
    DEPENDENCY_TRACKING,
    DOMAIN,
    ApplySource,
    Hazard,
    SourceLog,
    worker_hazard,
)
from kingbus_node.dbserver.queries import Queries

RECORD_VARIABLE: Final = RESTART_MARK
"""A clone borrows this variable, and gives it back. A replica cannot register if it is longer than 96 bytes."""
RECORD_PREFIX: Final = "kingbus-replaced"
RECORD_WORDS: Final = {
    PARALLEL_TYPE: "type",
    COMMIT_ORDER: "order",
    WORKERS: "workers",
    DEPENDENCY_TRACKING: "tracking",
    INIT_REPLICA: "init",
}
SERIAL_WORD: Final = "serial"


class Original(NamedTuple):
    """The value of a variable before Kingbus changed it."""

    value: str
    is_chosen: bool = False
    is_persisted: bool = False
    is_serial: bool = False  # Kingbus has replaced it with `ONE_WORKER`


@dataclass(frozen=True, slots=True)
class ParallelChange:
    """New `values` for variables, and the statements that set them. `originals` has the values that they replace.
    `keeps_few_workers`: the server will still apply slowly, because the DBA has chosen that.
    `keeps_init_replica`: the DBA's own value is in the way of the statement that loads the cascades.
    `hazard`: why the server must apply serially. The change then ends MySQL's workers, or Kingbus's on MariaDB.
    """

    values: Mapping[str, str] = field(default_factory=dict)
    statements: Sequence[str] = ()
    originals: Mapping[str, Original] = field(default_factory=dict)
    keeps_few_workers: bool = False
    keeps_init_replica: bool = False
    hazard: Hazard | None = None

    def run(self, server: Queries, execute: Callable[..., None]) -> None:
        """Make the change, and restart the appliers that are running, because they read their settings only then.

        `execute` runs statements as one batch, which the server finishes by itself, so a kill leaves no applier
        stopped. The receivers go on, and the server keeps its relay logs and its temporary tables.
        """
        dialect = server.dialect
        concerns_appliers = any(name != DEPENDENCY_TRACKING for name in self.values)
        running = [one.name for one in read_channels(server) if one.applying and concerns_appliers]
        if running and _has_until_condition(server):
            raise Refused("its applier was started with UNTIL, which a restart of the applier would forget")
        stops = [dialect.stop_replica(name, "SQL_THREAD") for name in running]
        starts = [dialect.start_replica(name, "SQL_THREAD") for name in running]
        try:
            execute(*stops, *self.statements, *starts)
        except QueryError, Refused:
            for start in starts:
                with contextlib.suppress(QueryError, Refused):
                    execute(start)
            raise


def plan_set_up(server: Queries, source: ApplySource | None, *, overrides: bool = False) -> ParallelChange:
    """Return the change that a server lacks, which may be empty. For `overrides`, see `parallel_settings`.

    A server is left as it is if its `source` is not known.
    """
    dialect = server.dialect
    if source is None or isinstance(source, SourceLog) != dialect.is_mariadb:
        return ParallelChange()
    variables = read_variables(server, (*PARALLEL_VARIABLES, RECORD_VARIABLE))
    if isinstance(source, SourceLog):
        if hazard := source.thread_hazard(dialect, variables[DOMAIN], read_gtids(server).highest()):
            return replace(plan_restoration(server), hazard=hazard)
    elif hazard := worker_hazard(source):
        return replace(_plan_serial(server, variables), hazard=hazard)

    # If Kingbus has taken the workers away, plan as if it had not.
    is_one = variables.get(WORKERS) == ONE_WORKER
    taken = _own_values(dialect, variables, read_persisted(server)).get(WORKERS) if is_one else None
    before = variables if taken is None else variables.updated({WORKERS: taken.value})
    chosen = read_chosen(server) if parallel_settings(dialect, before, overrides=overrides) else frozenset()
    if taken is not None and not taken.is_chosen:
        chosen -= {WORKERS}
    change = _plan(server, variables, parallel_settings(dialect, before, chosen, overrides=overrides), chosen)
    if taken is not None and WORKERS not in change.values:
        kept = _decode_record(dialect, read_persisted(server)) | dict(change.originals)
        ended = {WORKERS: kept.pop(WORKERS)}
        statements = [*change.statements, *_restore_running(dialect, ended), *_restore_persisted(ended, kept)]
        change = replace(change, values={**change.values, WORKERS: taken.value}, statements=statements)
    return replace(change, keeps_few_workers=has_few_workers(dialect, variables.updated(change.values)))


def plan_one_worker(server: Queries) -> ParallelChange:
    """Return the change that leaves a MySQL server with one worker, even if a DBA has set more."""
    variables = read_variables(server, (*PARALLEL_VARIABLES, RECORD_VARIABLE))
    if not has_workers(server.dialect, variables):
        return ParallelChange()
    return _plan(server, variables, {WORKERS: ONE_WORKER}, read_chosen(server))


def _plan_serial(server: Queries, variables: Variables) -> ParallelChange:
    """Return the set-up of a MySQL server whose source rules out several workers. It still loads the cascades."""
    dialect = server.dialect
    values = {WORKERS: ONE_WORKER} if has_workers(dialect, variables) else {}
    lacks_init = INIT_REPLICA in parallel_settings(dialect, variables)
    chosen = read_chosen(server) if values or lacks_init else frozenset()
    if lacks_init and INIT_REPLICA not in chosen:
        values[INIT_REPLICA] = known_settings(dialect)[INIT_REPLICA].wanted
    return _plan(server, variables, values, chosen)


def _plan(server: Queries, variables: Variables, values: Mapping[str, str], chosen: Collection[str]) -> ParallelChange:
    """Return the change that sets `values`, and records what they replace."""
    dialect = server.dialect
    keeps_init_replica = lacks_cascade_loading(dialect, variables.updated(values))
    if not values:
        return ParallelChange(keeps_init_replica=keeps_init_replica)
    persisted = read_persisted(server)
    originals = {name: Original(variables[name], name in chosen, name in persisted) for name in values}
    if WORKERS in values:  # a number of Kingbus's own is not the original
        original = _own_values(dialect, persisted, persisted).get(WORKERS, originals[WORKERS])
        originals[WORKERS] = original._replace(is_serial=values[WORKERS] == ONE_WORKER)
    scope = "PERSIST" if dialect.has_set_persist else "GLOBAL"
    statements = [_set(scope, name, value) for name, value in values.items()]
    if dialect.has_set_persist and _may_record(variables, persisted):
        record = _encode_record(_decode_record(dialect, persisted) | originals)
        statements.insert(0, _set("PERSIST_ONLY", RECORD_VARIABLE, record))
    return ParallelChange(values, statements, originals, keeps_init_replica=keeps_init_replica)


def plan_restoration(server: Queries) -> ParallelChange:
    """Return the change that takes `plan_set_up` back, except for the variables that the DBA has changed since."""
    dialect = server.dialect
    variables = read_variables(server, PARALLEL_VARIABLES)
    if dialect.is_mariadb:
        if not has_own_threads(dialect, variables):
            return ParallelChange()
        defaults = default_settings(dialect, variables)
        return ParallelChange(defaults, [_set("GLOBAL", name, value) for name, value in defaults.items()])
    persisted = read_persisted(server)
    if not _decode_record(dialect, persisted):
        return ParallelChange()
    originals = _own_values(dialect, variables, persisted)
    if WORKERS not in originals and int(variables[WORKERS]) > 1:  # the DBA's workers must not lose their order
        originals.pop(PARALLEL_TYPE, None)
        originals.pop(COMMIT_ORDER, None)
    values = {name: original.value for name, original in originals.items()}
    return ParallelChange(values, [*_restore_running(dialect, originals), *_restore_persisted(originals)])


def plan_end_of_write_sets(server: Queries) -> ParallelChange:
    """Return the change that takes back only the write sets, if it was Kingbus that turned them on."""
    dialect = server.dialect
    persisted = read_persisted(server)
    if not has_own_write_sets(dialect, read_variables(server, PARALLEL_VARIABLES), persisted):
        return ParallelChange()
    record = _decode_record(dialect, persisted)
    ended = {DEPENDENCY_TRACKING: record.pop(DEPENDENCY_TRACKING)}
    statements = [*_restore_running(dialect, ended), *_restore_persisted(ended, kept=record)]
    return ParallelChange({name: original.value for name, original in ended.items()}, statements)


def restoring_script(dialect: Dialect, originals: Mapping[str, Original]) -> list[str]:
    """Return the statements with which a DBA can take a planned set-up back later, whether replication runs or not."""
    if not originals:
        return []
    if not dialect.is_mariadb:  # only a stopped applier could take these two, so they wait for a restart
        at_once = {name: original for name, original in originals.items() if name not in (PARALLEL_TYPE, COMMIT_ORDER)}
        return [*_restore_running(dialect, at_once), *_restore_persisted(originals)]
    return [
        "SET @applying = (SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND = 'Slave_SQL')",
        "EXECUTE IMMEDIATE IF(@applying, 'STOP SLAVE SQL_THREAD', 'DO 0')",
        *(_set("GLOBAL", name, original.value) for name, original in originals.items()),
        "EXECUTE IMMEDIATE IF(@applying, 'START SLAVE SQL_THREAD', 'DO 0')",
    ]


def lacking_option_lines(server: Queries, change: ParallelChange) -> dict[str, str]:
    """Return the lines that MariaDB's my.cnf needs to keep this `change`, or an earlier one, across a restart."""
    dialect = server.dialect
    if not dialect.is_mariadb or change.hazard:
        return {}
    if change.values:
        return dict(change.values)
    if has_own_threads(dialect, read_variables(server, PARALLEL_VARIABLES)) and THREADS in read_set_since_start(server):
        return {name: setting.wanted for name, setting in known_settings(dialect).items()}
    return {}


def has_own_threads(dialect: Dialect, variables: Variables) -> bool:
    """Return whether a MariaDB server has the threads that Kingbus sets, or lists for my.cnf."""
    return all(variables.get(name) == setting.wanted for name, setting in known_settings(dialect).items())


def has_own_write_sets(dialect: Dialect, variables: Variables, persisted: Variables) -> bool:
    """Return whether a MySQL server tracks write sets because Kingbus has set that."""
    is_on = variables.get(DEPENDENCY_TRACKING) == persisted.get(DEPENDENCY_TRACKING) == "WRITESET"
    return is_on and DEPENDENCY_TRACKING in _decode_record(dialect, persisted)


def _own_values(dialect: Dialect, variables: Variables, persisted: Variables) -> dict[str, Original]:
    """Return the originals of MySQL's variables that still have Kingbus's value, both running and persisted."""
    settings = known_settings(dialect)
    return {
        name: original
        for name, original in _decode_record(dialect, persisted).items()
        if variables.get(name) == persisted.get(name) == (ONE_WORKER if original.is_serial else settings[name].wanted)
    }


def _has_until_condition(server: Queries) -> bool:
    return any(row.get("Until_Condition", "None") != "None" for row in server.table(server.dialect.show_channels))


def _restore_running(dialect: Dialect, originals: Mapping[str, Original]) -> list[str]:
    """Return the statements that give MySQL's variables their values back. The signature covers those before it."""
    defaults = [_set("GLOBAL", name, one.value) for name, one in originals.items() if not one.is_chosen]
    chosen = [_set("GLOBAL", name, one.value) for name, one in originals.items() if one.is_chosen]
    signature = signature_variable(dialect)
    if defaults:
        defaults.append(f"SET GLOBAL {signature} = @@GLOBAL.{signature}")
    return [*defaults, *chosen]


def _restore_persisted(originals: Mapping[str, Original], kept: Mapping[str, Original] | None = None) -> list[str]:
    """Return the statements that give the persisted variables their values back. Only the `kept` stay in the record."""
    statements = [
        _set("PERSIST_ONLY", name, original.value) if original.is_persisted else f"RESET PERSIST IF EXISTS {name}"
        for name, original in originals.items()
    ]
    if kept:
        return [*statements, _set("PERSIST_ONLY", RECORD_VARIABLE, _encode_record(kept))]
    return [*statements, f"RESET PERSIST IF EXISTS {RECORD_VARIABLE}"]


def _may_record(variables: Variables, persisted: Variables) -> bool:
    """Return whether the record would replace nothing of the DBA's, and no mark of a clone that is in progress."""
    if RECORD_VARIABLE in persisted:
        return persisted[RECORD_VARIABLE].startswith(RECORD_PREFIX)
    running = variables[RECORD_VARIABLE]
    return not running or running.startswith(("kingbus ", RECORD_PREFIX))  # such a value stays until a restart


def _encode_record(originals: Mapping[str, Original]) -> str:
    words = [RECORD_PREFIX]
    for name, original in originals.items():
        star = "*" if original.is_persisted else ""
        word = SERIAL_WORD if original.is_serial else RECORD_WORDS[name]
        words.append(f"{word}={original.value}{star}" if original.is_chosen else word)
    return " ".join(words)


def _decode_record(dialect: Dialect, persisted: Variables) -> dict[str, Original]:
    record = persisted.get(RECORD_VARIABLE, "")
    if not record.startswith(RECORD_PREFIX):
        return {}
    originals = {}
    for name, setting in known_settings(dialect).items():
        words = f"{RECORD_WORDS[name]}|{SERIAL_WORD}" if name == WORKERS else RECORD_WORDS[name]
        if found := re.search(rf" ({words})(?:=(\w+)(\*)?)?", record):
            word, value, star = found.groups()
            originals[name] = Original(value or setting.default, bool(value), bool(star), word == SERIAL_WORD)
    return originals


def _set(scope: str, name: str, value: str) -> str:
    return f"SET {scope} {name} = {value if value.isdigit() else quote(value)}"
