#!/bin/bash
# Starts mysqld with the effects of the official image's entrypoint, as far as Kingbus's manifests rely on them.
#
# It has these weaknesses of that entrypoint on purpose:
# - A data directory counts as set up once it has a directory `mysql`, which mysqld creates early in --initialize. So an
#   interrupted first start is neither repeated nor cleaned up.
# - Root has no password until the time zones are loaded.
# - It handles no signal, so as a container's first process it ignores SIGTERM. Its temporary server is a daemon.
# - A password from a file loses its final line feeds, but not a carriage return. It is not quoted for SQL.
set -eo pipefail
shopt -s nullglob

refuse() { echo "entrypoint: $1" >&2; exit 1; }
step() { echo "entrypoint: $1"; }

[[ $1 != -* ]] || set -- mysqld "$@"
[[ $1 == mysqld ]] || exec "$@"

settings=$("$@" --verbose --help --log-bin-index="$(mktemp -u)") || refuse "mysqld does not accept its options"
setting() { sed -n "s/^$1  *//p" <<<"$settings"; }
data=$(setting datadir) socket=$(setting socket)
mkdir -p "$data" "${socket%/*}"

if [[ $MYSQL_ROOT_PASSWORD_FILE ]]; then
    [[ -z $MYSQL_ROOT_PASSWORD ]] || refuse "set only one of MYSQL_ROOT_PASSWORD and MYSQL_ROOT_PASSWORD_FILE"
    MYSQL_ROOT_PASSWORD=$(<"$MYSQL_ROOT_PASSWORD_FILE")
fi
export MYSQL_ROOT_PASSWORD
unset MYSQL_ROOT_PASSWORD_FILE

# Runs the client program $1 as root. The password passes through an option file, where a backslash is an escape.
known_password=
as_root() {
    "$1" --defaults-extra-file=<(printf '[client]\npassword="%s"\n' "$known_password") \
        --user=root --socket="$socket" "${@:2}"
}

link_socket() { ln -sfT "$socket" /var/lib/mysql/mysql.sock || true; }  # where the official server's build expects it

initialize() {
    [[ $MYSQL_ROOT_PASSWORD$MYSQL_ALLOW_EMPTY_PASSWORD ]] ||
        refuse "a new server needs MYSQL_ROOT_PASSWORD or MYSQL_ALLOW_EMPTY_PASSWORD"
    local without_zones=--default-time-zone=SYSTEM database=$MYSQL_DATABASE file
    step "initializing"
    "$@" $without_zones --initialize-insecure  # refuses a directory with other files
    step "starting the temporary server"
    "$@" $without_zones --daemonize --skip-networking
    link_socket

    # Only root's accounts stay out of the binlog. So every new server has transactions, with GTIDs if those are on.
    step "loading the time zones"
    [[ $MYSQL_INITDB_SKIP_TZINFO ]] || mysql_tzinfo_to_sql /usr/share/zoneinfo 2>/dev/null | as_root mysql mysql
    as_root mysql <<<"SET sql_log_bin = 0;
        SET PASSWORD = '$MYSQL_ROOT_PASSWORD';
        CREATE USER root@'%' IDENTIFIED BY '$MYSQL_ROOT_PASSWORD';
        GRANT ALL ON *.* TO root@'%' WITH GRANT OPTION;"
    known_password=$MYSQL_ROOT_PASSWORD
    [[ -z $database ]] || as_root mysql <<<"CREATE DATABASE \`$database\`"
    if [[ $MYSQL_USER && $MYSQL_PASSWORD ]]; then
        as_root mysql <<<"CREATE USER '$MYSQL_USER' IDENTIFIED BY '$MYSQL_PASSWORD'"
        [[ -z $database ]] || as_root mysql <<<"GRANT ALL ON \`$database\`.* TO '$MYSQL_USER'"
    fi
    step "running the scripts"
    for file in /docker-entrypoint-initdb.d/*; do
        case $file in
        *.sql) as_root mysql ${database:+"$database"} <"$file" ;;
        *.sh) if [[ -x $file ]]; then "$file"; else source "$file"; fi ;;
        esac
    done
    as_root mysqladmin shutdown
}

if [[ -d $data/mysql ]]; then link_socket; else initialize "$@"; fi
exec "$@"
