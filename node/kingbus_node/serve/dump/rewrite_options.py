"""Chooses how a dump's events are rewritten for its user and client, or refuses a client that would get them wrong."""

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.filtering.transactions import Fill, Options, Rewriter, rewriter_for
from kingbus_node.serve.dump.client_kind import ClientKind, client_kind, unpacks_for
from kingbus_node.serve.dump.dump import Dump
from kingbus_node.serve.dump.old_replicas import MariadbCapability
from kingbus_node.serve.dump.refusals import cannot_rewrite, filter_not_ready, replica_by_position
from kingbus_node.serve.dump.start import MaybeLateError
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.source_variables import compresses_events, compresses_transactions, ignores_case
from kingbus_node.wire.commands import DumpFlag


def choose_rewriter(dump: Dump, flavor: Flavor, metadata: Metadata, *, is_cluster: bool) -> Rewriter | None:
    """Return the dump's rewriter, or None if it gets the source's bytes. Raises `MySQLError` or `MaybeLateError`.

    `is_cluster`: the client is another Kingbus cluster.
    """
    info = dump.info
    mariadb = flavor is Flavor.MARIADB
    uncompress = unpacks_for(info, by_gtid=dump.by_gtid)
    if info.tables is None and not uncompress:
        return None
    if is_cluster:
        raise cannot_rewrite(info, "another Kingbus cluster, which must store the source's own bytes")
    if mariadb and (info.int_variable("mariadb_slave_capability") or 0) < MariadbCapability.GTID:
        if info.tables is None and not (info.uncompress_events or compresses_events(metadata)):
            return None
        raise cannot_rewrite(info, "a client that does not SET @mariadb_slave_capability = 4")
    # A server's replication thread computes its position by counting bytes, and would reconnect at a wrong one.
    counts_bytes = info.registration is not None and info.client_name == "libmysql" and not dump.by_gtid
    if counts_bytes and (info.uncompress_events or compresses_transactions(metadata)):
        raise replica_by_position(info, flavor)
    ignore_case = info.tables is not None and ignores_case(metadata)
    if ignore_case is None:
        raise MaybeLateError(filter_not_ready())
    is_mysqlbinlog = client_kind(info) is ClientKind.MYSQLBINLOG
    if not dump.by_gtid and (is_mysqlbinlog or not mariadb):
        fill = Fill.SAME_SIZE
    else:  # Debezium's connector neither names itself nor registers
        fill = Fill.NOTHING if info.client_name or info.registration else Fill.SAME_COUNT
    options = Options(
        flavor,
        info.tables,
        ignore_case,
        uncompress,
        Fill.NOTHING if info.tables is None else fill,
        omit_annotations=mariadb and not dump.request.flags & DumpFlag.MARIADB_ANNOTATE_ROWS,
        may_grow=not counts_bytes,
    )
    return rewriter_for(options)
