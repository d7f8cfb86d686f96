"""The reasons not to turn GTIDs on: applications that would be refused, and replicas that could not follow."""

from collections.abc import Iterator, Sequence
from typing import Final

from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.util.suggestions import shell_words

_NON_TRANSACTIONAL: Final = (
    "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES JOIN information_schema.ENGINES "
    "USING (ENGINE) WHERE TRANSACTIONS = 'NO' AND TABLE_SCHEMA NOT IN ('mysql', 'performance_schema') LIMIT 1"
)
_UNSAFE_CREATE: Final = (
    "SELECT LEFT(DIGEST_TEXT, 80) FROM performance_schema.events_statements_summary_by_digest WHERE "
    "REGEXP_LIKE(DIGEST_TEXT, '^CREATE TABLE .* ENGINE[ =`]+(MEMORY|HEAP|MYISAM|CSV|ARCHIVE).* SELECT ', 'i') LIMIT 1"
)


def application_obstacles(source: ServerPlan) -> Iterator[str]:
    """Yield why enforce_gtid_consistency might refuse the applications' statements. Raises ServerError."""
    # A source that already enforces it refuses nothing new.
    if source.variables["enforce_gtid_consistency"] != "ON" and (statements := _unsafe_statements(source)):
        yield (
            f"with GTIDs it would refuse {statements}. Run it with enforce_gtid_consistency = WARN for a while, fix "
            "the statements that its error log names, and set it to ON"
        )


def _unsafe_statements(source: ServerPlan) -> str:
    """Return a phrase for the statements that the source may run, and would refuse with GTIDs; or ''."""
    # With GTIDs, CREATE TABLE … SELECT needs MySQL 8.0.21 and an engine with atomic DDL, which is InnoDB.
    if not source.dialect.has_atomic_create_select or source.variables["default_storage_engine"] != "InnoDB":
        return "CREATE TABLE … SELECT"
    if source.variables["binlog_format"] == "STATEMENT":
        return "temporary tables in transactions, since it has binlog_format = STATEMENT"
    if table := source.session.value(_NON_TRANSACTIONAL):
        return f"transactions that change an InnoDB table and then the non-transactional {table}"
    statement = source.session.value(_UNSAFE_CREATE)  # its table may exist only for moments
    return f"a statement that it has run: {statement}" if statement else ""


def replication_obstacles(source: ServerPlan, others: Sequence[ServerPlan], cluster_uuid: str | None) -> Iterator[str]:
    """Yield why one of the servers could not take the steps with the source.

    `others` are the candidates and the named replicas. `cluster_uuid` is None if no running cluster is known.
    """
    if source.lacks_gtids and source.channels:
        yield f"it replicates from {source.channels[0].address}. Run this command on that source first"
    named = {server.identity.uuid: server for server in (source, *others)}
    for server in others:
        # Nothing can stop if both already have GTIDs, or if the server is no replica.
        if not (source.lacks_gtids or server.lacks_gtids) or not server.channels:
            continue
        channel = server.channels[0]
        name = server.address
        option = shell_words("--ignore-replica", server.identity.uuid)
        by_hand = f"Give it gtid_mode = ON_PERMISSIVE, and name it only by {option}"
        if len(server.channels) > 1:
            yield f"{name} has several sources. {by_hand}"
        elif not channel.is_working:
            yield f"{name} is a replica that is not running. Start it"
        elif channel.source.uuid == cluster_uuid:  # a working replica of the cluster is fine, even with a delay
            continue
        elif channel.source.uuid not in named:  # its own source is not among the servers that take the steps
            yield f"{name} replicates from {channel.address}. If that is a replica too, name it with --replica"
        elif named[channel.source.uuid].is_delayed:
            yield f"{name} replicates from the delayed replica {channel.address}. {by_hand}"
        elif server.is_delayed:  # with gtid_mode = ON, its source would not send it the older transactions
            yield f"{name} is delayed, and does not replicate from the cluster. Remove its delay for now"
