#!/bin/sh
# Installs the shutdown hook for the MySQL or MariaDB server on this machine. Run it as root; it can be run again.
# With a port as its argument, it refuses a server that has another one.
set -e

refuse() {
    echo "$1" >&2
    exit 1
}

unit=
for name in mysql.service mysqld.service mariadb.service; do  # the first two are aliases on some hosts
    if systemctl is-active $name >/dev/null; then unit=$name; fi
done
[ -n "$unit" ] || refuse "systemd runs none of mysql.service, mysqld.service and mariadb.service"

client=$(command -v mariadb || command -v mysql) || refuse "the hook needs the client mariadb or mysql"
port=$(HOME=/root "$client" --host=localhost --batch --skip-column-names --execute 'SELECT @@port') ||
    refuse "the hook could not log in: put the login of the server's root into /root/.my.cnf"
[ "$port" = "${1:-$port}" ] || refuse "the server of $unit has the port $port, and not $1"

mkdir -p /usr/local/sbin /etc/systemd/system/$unit.d
cat > /usr/local/sbin/kingbus-drain <<'END_OF_FILE'
HOOK
END_OF_FILE
cat > /etc/systemd/system/$unit.d/kingbus-drain.conf <<'END_OF_FILE'
DROP_IN
END_OF_FILE
systemctl daemon-reload
HOME=/root sh /usr/local/sbin/kingbus-drain --announce
echo "$unit drains its server before it stops."
