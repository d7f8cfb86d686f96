# The readiness probe. It passes on the writable source, and on a replica that has nearly caught up.
# The disruption budget and updates go by it, so no server is stopped before the last one can replace it again.
set -eu
max_lag=10

password=$(sh "$(dirname "$0")/root-password.sh")
options=$(MYSQL_PWD=$password sh "$(dirname "$0")/root-options.sh")
sql() { MYSQL_PWD=$password mysql --user=root --connect-timeout=2 --batch $options "$@"; }
not_ready() { echo "$1"; exit 1; }

# MySQL does not notice that its certificate was renewed, and the nodes refuse one that has expired.
loaded=${TMPDIR:-/tmp}/loaded-certificate
certificate=$(cat "$MYSQL_CERTIFICATE_FILE")
if [ "$certificate" != "$(cat "$loaded" 2>/dev/null)" ] && sql -e 'ALTER INSTANCE RELOAD TLS'; then
    echo "$certificate" >"$loaded"
fi

# start.sh compares the next option file with this record, which a server that an earlier chart has started lacks.
record=/var/lib/mysql/last-start.cnf
[ -e $record ] || { cat /etc/mysql/conf.d/my.cnf >$record.new && mv $record.new $record; } || true

# prepare.sh installs the plugin, and sets a server_id of at least 1000.
state=$(sql --skip-column-names -e "SELECT CASE
    WHEN @@server_id < 1000 AND NOT EXISTS (
        SELECT 1 FROM information_schema.PLUGINS WHERE PLUGIN_NAME = 'rpl_semi_sync_source') THEN 'unprepared'
    WHEN @@offline_mode THEN 'fenced'
    WHEN NOT @@read_only THEN 'writable'
    WHEN NOT (@@log_bin AND @@log_replica_updates) THEN 'unlogged'
    ELSE 'replica' END")
case $state in
unprepared) not_ready "the server was never set up: delete its volume claim and its pod" ;;
fenced) not_ready "the server is fenced: see \`kubectl kingbus status\`" ;;
writable) exit 0 ;;
unlogged) not_ready "the server cannot become the source: log_bin or log_replica_updates is off" ;;
esac

lag=$(sql --vertical -e "SHOW REPLICA STATUS FOR CHANNEL ''" | sed -n 's/^ *Seconds_Behind_Source: //p')
case $lag in '' | NULL) not_ready "the server does not replicate: see \`kubectl kingbus status\`" ;; esac
[ "$lag" -le $max_lag ] || not_ready "the server is $lag s behind the source"
