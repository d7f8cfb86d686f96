# Creates the accounts and settings of `kingbus source prepare --candidate … --rejoin rewind` on a new server.
# The image's entrypoint runs this once, when the volume is empty. The server is then empty and read-only.

# Prints a password for an SQL string. As for the nodes, a byte order mark and final line endings are no part of it.
sql_text() { printf %s "$1" | LC_ALL=C sed -z "s/^\xef\xbb\xbf//; s/[\r\n]*\$//; s/[\\\\']/&&/g; s/\r/\\\\r/g"; }

# A standby's source may create, change or drop accounts of these names, so there they have a host part of their own.
host=${ACCOUNT_HOST:-%}

MYSQL_PWD=$MYSQL_ROOT_PASSWORD mysql --user=root --default-character-set=utf8mb4 <<END
SET SESSION sql_mode = '';
CREATE USER kingbus@'$host' IDENTIFIED BY '$(sql_text "$SOURCE_PASSWORD")' PASSWORD EXPIRE NEVER;
GRANT REPLICATION SLAVE, REPLICATION CLIENT, CONNECTION_ADMIN ON *.* TO kingbus@'$host';
CREATE USER kingbus_admin@'$host' IDENTIFIED BY '$(sql_text "$ADMIN_PASSWORD")' PASSWORD EXPIRE NEVER;
GRANT REPLICATION SLAVE, REPLICATION CLIENT, RELOAD, PROCESS, EVENT, CONNECTION_ADMIN, SYSTEM_VARIABLES_ADMIN,
  PERSIST_RO_VARIABLES_ADMIN, REPLICATION_SLAVE_ADMIN, SYSTEM_USER, SET_ANY_DEFINER, SHOW VIEW, TRIGGER, SELECT,
  INSERT, DELETE, CREATE, DROP, UPDATE, LOCK TABLES, BINLOG_ADMIN, SESSION_VARIABLES_ADMIN, XA_RECOVER_ADMIN
  ON *.* TO kingbus_admin@'$host';
GRANT SELECT ON performance_schema.* TO kingbus_admin@'$host';
INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so';
SET PERSIST server_id = 1000 + CRC32(@@server_uuid) % 500000;
-- These statements, and the image's time zone tables, would otherwise be errant transactions.
RESET BINARY LOGS AND GTIDS;
SET PERSIST super_read_only = ON;
END
