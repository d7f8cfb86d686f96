"""The rules that a source or candidate must meet for failover to lose nothing. They are pure: each takes facts, and
yields a phrase that follows the server's address in status. A server that another system runs is refused altogether.
"""

from collections.abc import Iterator
from typing import Final

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.dbserver.facts.group import Group, GroupKind
from kingbus_node.dbserver.facts.management import Management
from kingbus_node.dbserver.facts.semi_sync import SemiSync
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.util.problems import Text

MIN_SEMI_SYNC_TIMEOUT: Final = 7 * 86_400_000
"""Shortest safe semi-sync timeout, in milliseconds. After the timeout, a partitioned source commits unacknowledged."""
FLUSH_AT_COMMIT: Final = "innodb_flush_log_at_trx_commit"
LOSSY_FLUSH: Final = ("0", "2")
"""With these values a crash loses transactions that the binlog keeps, which hides the loss."""
_SAFE_APPLIER_SETTINGS: Final = {
    "replica_skip_errors": ("OFF", ""),
    "replica_exec_mode": ("STRICT",),
    "replica_type_conversions": ("", "ALL_NON_LOSSY", "ALL_SIGNED", "ALL_UNSIGNED", "ERROR_IF_MISSING_FIELD"),
    "sql_replica_skip_counter": ("0",),
    "replicate_events_marked_for_skip": ("REPLICATE",),
    "replica_run_triggers_for_rbr": ("NO", "YES", "LOGGING"),  # the last two run none that the source has run
}
"""The values with which a replica applies each change as it is, or else stops. The first one is the default."""
JUDGED_VARIABLES: Final = (*_SAFE_APPLIER_SETTINGS, FLUSH_AT_COMMIT, "sync_binlog")
"""The variables that a poll judges, besides `Dialect.required_for_failover`."""
NO_SEMI_SYNC_PLUGIN: Final = "has no semi-sync plugin"
_TURN_FAILOVER_OFF: Final = "Set source.failover.mode to off"
_RESTORED: Final = "Kingbus corrects this setting once it is connected"


class RunByOthers(Refused):
    """A group or a provider chooses this server's primary, so Kingbus must not fence, open or promote it."""


def refuse_member(group: Group | None) -> None:
    """Raise RunByOthers for a member of a group, also an offline one: making that writable would split the group."""
    if group is None:
        return
    text = f"Kingbus does not manage a member of {group.kind}, which chooses its own primary. {_TURN_FAILOVER_OFF}"
    if group.kind is GroupKind.GROUP_REPLICATION and not group.is_online:
        text += ", or, if the server has left the group permanently, run UNINSTALL PLUGIN group_replication there"
    raise RunByOthers(text)


def refuse_service(admin: Management) -> None:
    """Raise RunByOthers for a provider's server. On any other, missing privileges can be granted."""
    if admin.provider is not None and not admin.may_manage:
        raise RunByOthers(
            f"Kingbus does not manage a server of {admin.provider}, which runs its own failover and lets no account "
            f"fence or promote a server. {_TURN_FAILOVER_OFF}"
        )


def semi_sync_risks(semi_sync: SemiSync) -> Iterator[Text]:
    """Yield the reasons why clients of a source may see commits that the cluster lacks."""
    if not semi_sync.is_installed:
        yield NO_SEMI_SYNC_PLUGIN
        return
    if not semi_sync.is_enabled:
        yield f"has semi-sync off. {_RESTORED}"
    elif not semi_sync.is_active:
        yield (
            "has fallen back from semi-sync to asynchronous replication, so commits do not wait for Kingbus. Semi-sync "
            "resumes once Kingbus has read the whole binlog"
        )
    if semi_sync.timeout < MIN_SEMI_SYNC_TIMEOUT:
        yield (
            f"has a semi-sync timeout of only {semi_sync.timeout / 1000:g} s, after which commits stop waiting for "
            f"Kingbus. {_RESTORED}"
        )
    if semi_sync.wait_point != "AFTER_SYNC":
        yield (
            f"shows transactions before they are acknowledged (semi-sync's wait point is {semi_sync.wait_point}). "
            f"{_RESTORED}"
        )
    if not semi_sync.waits_without_replicas:
        yield f"skips semi-sync while no replica is connected (wait_no_replica or wait_no_slave is OFF). {_RESTORED}"


def promotion_blockers(dialect: Dialect, variables: Variables, semi_sync: SemiSync, admin: Grants) -> Iterator[Text]:
    """Yield the reasons why a server cannot be the source. `admin`: the privileges of the admin account."""
    for name in dialect.required_for_failover:
        if variables.get(name) != "ON":
            yield (f"has {name} off, but failover needs it on")
    if not dialect.can_be_managed:
        oldest = ".".join(map(str, dialect.oldest_managed))
        yield f"runs {dialect.product} {dialect.version_text}: expected {oldest} or newer"
    elif not semi_sync.is_installed:
        yield NO_SEMI_SYNC_PLUGIN
    if missing := admin.missing(dialect.admin_privileges):
        # In the binlog, it would be errant on a candidate, and could stop replicas of other versions.
        yield f"lacks privileges for the admin account. Run there with sql_log_bin = 0: {admin.statement(missing)}"
    for name in unsafe_applier_settings(variables):
        default = _SAFE_APPLIER_SETTINGS[name][0] or "''"
        yield (
            f"can skip or alter replicated changes, because {variables.own_name(name)} is {variables[name]}: "
            f"set it to {default}"
        )


def unsafe_applier_settings(variables: Variables) -> list[str]:
    """Return the names of the settings with which a replica may end up with other rows, and not stop with an error."""
    return [
        name
        for name, safe in _SAFE_APPLIER_SETTINGS.items()
        if name in variables and not set(variables[name].split(",")).issubset(safe)
    ]


def describe_lossy_flush(dialect: Dialect) -> str:
    return f"may lose rows in a crash but keep their GTIDs: {_how_to_set(dialect, FLUSH_AT_COMMIT)}"


def describe_unsynced_binlog(dialect: Dialect) -> str:
    return (
        "does not sync its binlog at each commit. After a crash it may need a comparison or a rebuild, and a hung disk "
        f"can go unnoticed: {_how_to_set(dialect, 'sync_binlog')}"
    )


def _how_to_set(dialect: Dialect, name: str) -> str:
    """Return the advice to set a variable to 1 permanently. On MySQL, a persisted value would override my.cnf."""
    return f"SET PERSIST {name} = 1" if dialect.has_set_persist else f"SET GLOBAL {name} = 1, also in my.cnf"


def describe_leftover_channel(dialect: Dialect, name: str, address: object) -> str:
    """Describe a replication channel on the source. Kingbus cannot tell that server from one that was demoted."""
    return (
        f"is configured as a replica of {address}, so Kingbus does not make it writable after a restart. To delete "
        f"that channel, run there: {dialect.stop_replica(name)}; {dialect.delete_channel(name)}"
    )


def passes_fence(dialect: Dialect, grants: Grants) -> bool:
    """Return whether an account can log in while the server is fenced."""
    return grants.has(dialect.fence_privilege) or (dialect.super_implies_others and grants.has("SUPER"))
