"""Writes to MariaDB GTID domains, and deletes them."""

from collections.abc import Sequence

import pymysql

from kingbus_node.demo.servers.instance import Server, text


def write_in_domain(server: Server, domain: int, statements: Sequence[str]) -> None:
    server.sql(f"SET SESSION gtid_domain_id = {domain}", *statements)


def try_delete_domain(source: Server, domain: int) -> bool:
    """Try to delete a domain, and return whether it is gone. The source refuses while a binlog contains it."""
    source.sql("FLUSH BINARY LOGS", f"PURGE BINARY LOGS TO '{source.binary_logs()[-1]}'")
    try:
        source.sql(f"FLUSH BINARY LOGS DELETE_DOMAIN_ID = ({domain})")
    except pymysql.err.MySQLError:
        return False
    return f"{domain}-" not in text(source.value("SELECT @@gtid_binlog_state"))
