"""The privileges that each job needs on a server, and the refusal of an account that lacks some.

A job is refused only for a privilege without which it would fail or miss data. The GRANT in the refusal also has those
that only some data or some steps need, so that one GRANT is enough.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from enum import Flag, auto
from typing import Final, NamedTuple

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.grants import ALL, GLOBAL, Grants
from kingbus_node.util.addresses import Address

_TO_SEE_DEFINITIONS: Final = ("SHOW VIEW", "TRIGGER", "EVENT")
"""Without these, a server hides objects and reports no error."""
_TO_REPLACE: Final = ("SELECT", "INSERT", "DELETE", "CREATE", "DROP", "EVENT", "PROCESS", "RELOAD")
_TO_LOAD: Final = (
    *("UPDATE", "ALTER", "REFERENCES", "LOCK TABLES", "CREATE VIEW", "SHOW VIEW", "CREATE ROUTINE", "ALTER ROUTINE"),
    *("EXECUTE", "TRIGGER", "CREATE TABLESPACE"),
)


class Job(Flag):
    """The kinds of work for which a command logs in to a server."""

    INSPECT = auto()  # tell whether it can be copied
    DUMP = auto()
    READ_BINLOG = auto()  # tie a dump without GTIDs to the log
    CLONE = auto()  # be the donor of a clone
    RECORD_CLONE = auto()  # be the donor of a clone backup, which changes nothing
    FILL = auto()  # replace its data, and make it replicate: a restore, a new replica or a rebuild
    REWIND = auto()
    UNDO = auto()  # take transactions back on the source, through the binlog
    PREPARE = auto()  # set it up for failover
    ATTACH = auto()  # give a cluster without failover its account, through the binlog
    DRAIN = auto()  # mark and fence it, which changes only variables
    VERIFY = auto()  # compare its tables with another server's
    VERIFY_DEFINITIONS = auto()  # compare its views, triggers and events too
    ALTER_ACCOUNT = auto()  # change a password, besides `ATTACH`
    CHANGE_CHANNEL = auto()  # change the password with which it replicates
    EXTERNAL = auto()  # besides a job that only reads: it belongs to someone else, and may hide its accounts

    @classmethod
    def dumping(cls, *, by_position: bool) -> Job:
        return cls.DUMP | cls.READ_BINLOG if by_position else cls.DUMP

    @property
    def changes_server(self) -> bool:
        return bool(self & (Job.CLONE | Job.FILL | Job.REWIND | Job.PREPARE))

    @property
    def runs_statements(self) -> bool:
        """Whether it may run more than queries. Unless it `changes_server`, they enter the binlog."""
        return self.changes_server or bool(self & (Job.DRAIN | Job.ATTACH | Job.UNDO | Job.CHANGE_CHANNEL))


class _Need(NamedTuple):
    privilege: str
    instead: str = ""  # another privilege that will do
    scope: str = GLOBAL

    def is_met(self, grants: Grants) -> bool:
        return any(grants.has(name, self.scope) for name in (self.privilege, self.instead) if name)


def missing_privileges(grants: Grants, dialect: Dialect, job: Job) -> list[str]:
    """Return the privileges for whose lack the job is refused."""
    if not job.changes_server:
        grants = _without_harmless_revokes(grants, job)
    return list(dict.fromkeys(need.privilege for need in _required(dialect, job) if not need.is_met(grants)))


def comparison_privileges(dialect: Dialect) -> list[str]:
    """Return the global privileges that the nodes' admin account needs to compare servers, beside
    `Dialect.admin_privileges`.
    """
    return [name for name in ("SELECT", *_TO_SEE_DEFINITIONS, "LOCK TABLES") if name not in dialect.admin_privileges]


def rewind_privileges(dialect: Dialect) -> list[str]:
    """Return the global privileges that the nodes' admin account needs for an automatic rewind and its comparison,
    beside `Dialect.admin_privileges`.
    """
    needs = [need.privilege for need in _required(dialect, Job.REWIND | Job.VERIFY | Job.VERIFY_DEFINITIONS)]
    needs += ["UPDATE", "LOCK TABLES", *dialect.replay_session_privileges]
    if dialect.has_dynamic_privileges:
        needs.append("XA_RECOVER_ADMIN")
    return [name for name in dict.fromkeys(needs) if name not in (*dialect.admin_privileges, "SUPER")]


def check_privileges(grants: Grants, dialect: Dialect, job: Job, user: str, address: Address) -> None:
    """Raise OperationError unless the account has what the job needs."""
    if missing := missing_privileges(grants, dialect, job):
        advised = [need.privilege for need in _advised(dialect, job) if not need.is_met(grants)]
        raise privilege_refusal(grants, user, address, job, missing, advised)


def privilege_refusal(
    grants: Grants, user: str, address: Address, job: Job, missing: Sequence[str], advised: Sequence[str] = ()
) -> OperationError:
    """Return the refusal of an account, with the statement that gives it the `missing` and the `advised` privileges."""
    grant = grants.statement(dict.fromkeys([*missing, *advised]))
    if job & (Job.PREPARE | Job.ATTACH):
        grant += " WITH GRANT OPTION"
    revoked = sorted({one.scope for one in grants.revoked if not one.privileges.isdisjoint(missing)})
    because = f" (see its partial revoke on {', '.join(revoked)})" if revoked else ""
    if job.changes_server:  # it may be, or become, a replica, on which a logged GRANT would be an errant transaction
        remedy = f"run there: SET sql_log_bin = 0; {grant};"
    else:  # it is the source or a replica, whose accounts must stay equal
        remedy = f"run on the source: {grant};"
    problem = f"{user} lacks {', '.join(missing)} on {address}{because}"
    return OperationError(
        f"{problem}", Reason.PRIVILEGES, advice=f"Use another account, or as an administrator {remedy}"
    )


def _without_harmless_revokes(grants: Grants, job: Job) -> Grants:
    """Drop the partial revokes with which providers guard the server's own schemas, and which hide nothing of use."""
    harmless = ("sys.*", "mysql.*") if Job.EXTERNAL in job else ("sys.*",)
    revoked = (
        replace(one, privileges=one.privileges & {"SELECT", ALL}) if one.scope == "mysql.*" else one
        for one in grants.revoked
        if one.scope not in harmless
    )
    return replace(grants, revoked=tuple(revoked))


def _required(dialect: Dialect, job: Job) -> Iterator[_Need]:
    if Job.DUMP in job:
        yield from map(_Need, ("SELECT", *_TO_SEE_DEFINITIONS))
        yield _Need("RELOAD", instead="LOCK TABLES")
        if dialect.has_dynamic_privileges:
            yield _Need("XA_RECOVER_ADMIN")
    if Job.VERIFY_DEFINITIONS in job:
        yield from map(_Need, _TO_SEE_DEFINITIONS)
    # After a clone, the recipient has the donor's accounts, so the donor's login finishes the work there.
    if job & (Job.FILL | Job.REWIND | Job.CLONE):
        yield from map(_Need, _TO_REPLACE)
        yield _or_super(dialect, dialect.replica_admin_privilege)
    if Job.CLONE in job and dialect.can_clone:
        yield _Need("BACKUP_ADMIN")
    if Job.RECORD_CLONE in job:
        yield from map(_Need, ("BACKUP_ADMIN", "EVENT", "PROCESS", "XA_RECOVER_ADMIN"))
    if Job.PREPARE in job:
        yield from map(_Need, ("SELECT", "EVENT", "PROCESS", "RELOAD"))
        yield _Need("INSERT", scope="mysql.*")  # for INSTALL PLUGIN
    if Job.ATTACH in job:
        yield _Need("PROCESS")
    if Job.DRAIN in job:
        setting = "SYSTEM_VARIABLES_ADMIN" if dialect.has_dynamic_privileges else dialect.replica_admin_privilege
        yield from (_Need("PROCESS"), _or_super(dialect, dialect.fence_privilege), _or_super(dialect, setting))
    if Job.ALTER_ACCOUNT in job:
        yield _Need("CREATE USER")
    if Job.CHANGE_CHANNEL in job:
        yield _or_super(dialect, dialect.replica_admin_privilege)
    if Job.READ_BINLOG in job:
        yield _Need("REPLICATION SLAVE")
        yield _or_super(dialect, dialect.binlog_monitor_privilege)
    if Job.UNDO in job:
        yield _or_super(dialect, dialect.binlog_monitor_privilege)
    if job.changes_server:
        yield _Need("SUPER", "SYSTEM_VARIABLES_ADMIN")
        yield _or_super(dialect, dialect.skip_binlog_privilege)
    yield _Need("SELECT")
    yield _or_super(dialect, dialect.replica_monitor_privilege)


def _advised(dialect: Dialect, job: Job) -> Iterator[_Need]:
    if job & (Job.INSPECT | Job.DUMP):
        yield from _required(dialect, Job.DUMP)
        yield _or_super(dialect, dialect.binlog_monitor_privilege)
    if Job.UNDO in job:
        yield from map(_Need, ("INSERT", "UPDATE", "DELETE", "TRIGGER", "PROCESS"))
    if Job.VERIFY in job:
        yield from map(_Need, ("LOCK TABLES", *_TO_SEE_DEFINITIONS))
    if job.changes_server:
        yield _Need("SUPER")
        yield from map(_Need, dialect.admin_privileges if dialect.can_be_managed else ("REPLICATION SLAVE",))
    if Job.PREPARE in job:
        yield from map(_Need, ("CREATE USER", "DELETE", dialect.binlog_monitor_privilege))
    if Job.ATTACH in job:
        yield from map(_Need, ("CREATE USER", "REPLICATION SLAVE", dialect.binlog_monitor_privilege))
    if job & (Job.FILL | Job.REWIND | Job.CLONE):
        yield from map(_Need, _TO_LOAD)
        yield _or_super(dialect, dialect.replay_privilege)
        if dialect.has_dynamic_privileges:
            yield _Need("XA_RECOVER_ADMIN")
        if dialect.can_clone:
            yield _Need("CLONE_ADMIN")


def _or_super(dialect: Dialect, privilege: str) -> _Need:
    return _Need(privilege, "SUPER" if dialect.super_implies_others else "")
