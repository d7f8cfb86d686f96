# Sets up a new server, and ends the first start. The image's entrypoint sources this while its temporary server runs.
# start.sh sets the variables.
mysql() { command mysql --socket="$FIRST_START_SOCKET" "$@"; }

. "$FIRST_START_SCRIPTS/prepare.sh"

# A standby takes no writes, so the Job for the application cannot create the exporter's account. It works only within
# the pod, and no statement of the source names it.
for_standby=
if [[ $host != % ]]; then
    for_standby="RENAME USER root@'%' TO root@'$host';"
    [[ -z ${EXPORTER_PASSWORD:-} ]] || for_standby+="
CREATE USER mysqld_exporter@'127.0.0._' IDENTIFIED BY '$(sql_text "$EXPORTER_PASSWORD")'
  WITH MAX_USER_CONNECTIONS 3 PASSWORD EXPIRE NEVER;
GRANT PROCESS, REPLICATION CLIENT ON *.* TO mysqld_exporter@'127.0.0._';
GRANT SELECT ON performance_schema.* TO mysqld_exporter@'127.0.0._';"
fi

# The entrypoint would put root's password into SQL without quoting it, so it has left root without one.
identified="IDENTIFIED BY '$(sql_text "$FIRST_START_PASSWORD")'"
mysql --user=root --default-character-set=utf8mb4 <<END
SET SESSION sql_mode = '', sql_log_bin = 0;
SET GLOBAL super_read_only = OFF;
ALTER USER root@localhost $identified, root@'%' $identified;
$for_standby
END

MYSQL_PWD=$FIRST_START_PASSWORD mysqladmin --socket="$FIRST_START_SOCKET" --user=root shutdown
exit 0  # or else the entrypoint would go on to run the server in the directory of the first start
