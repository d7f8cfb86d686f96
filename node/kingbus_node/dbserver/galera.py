"""The settings with which all members of a MariaDB Galera cluster give a transaction the same GTID. Pure.

See "Using MariaDB GTIDs with MariaDB Galera Cluster" in MariaDB's documentation.
"""

from collections.abc import Sequence

from kingbus_node.dbserver.facts.group import GaleraSettings, Group


def lacking_settings(members: Sequence[Group | None]) -> tuple[str, ...]:
    """Return the settings that the known members of one cluster lack. Other servers and groups lack nothing."""
    found = _settings(members)
    lacking = tuple(dict.fromkeys(setting for member in found for setting in member.lacking))
    return (*lacking, "one wsrep_gtid_domain_id") if len({member.cluster_domain for member in found}) > 1 else lacking


def gtid_problem(members: Sequence[Group | None]) -> str:
    """Return why the members' GTIDs would differ, and the remedy, to follow a server's name; '' if they agree."""
    lacking = lacking_settings(members)
    if not lacking:
        return ""
    return (
        "is a member of a Galera cluster whose members would give one transaction different GTIDs: it lacks "
        f"{' and '.join(lacking)}. Set wsrep_gtid_mode = ON, log_slave_updates = ON, the same log_bin and the same "
        "wsrep_gtid_domain_id on all members, give each another gtid_domain_id of its own, and restart them"
    )


def drift_warning(members: Sequence[Group | None]) -> str:
    """Return why one write could make the members' GTIDs differ, and the remedy, to follow a server's name; or ''."""
    if not any(member.own_domain == member.cluster_domain for member in _settings(members)):
        return ""
    return (
        "is a member of a Galera cluster, and gtid_domain_id equals wsrep_gtid_domain_id. After a write that Galera "
        "does not replicate, such as one to a MyISAM table, the members' GTIDs differ and Kingbus cannot change "
        "members. Give each member a gtid_domain_id of its own"
    )


def _settings(members: Sequence[Group | None]) -> list[GaleraSettings]:
    return [member.galera for member in members if member is not None and member.galera is not None]
