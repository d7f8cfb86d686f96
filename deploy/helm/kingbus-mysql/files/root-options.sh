# Prints the client's options with which the chart's root logs in from inside the pod. MYSQL_PWD has its password.
#
# In a database that has moved here, root@localhost and root@127.0.0.1 are the old source's. The chart's root@'_%' is
# then reached from another loopback address. That outlasts the values of the standby, so the server is asked.
loopback="--host=127.0.0.1 --bind-address=127.0.0.77"
has_moved=${TMPDIR:-/tmp}/root-by-loopback  # saves a refused login in each probe

sql() { mysql --user=root --connect-timeout=1 --batch --skip-column-names "$@" 2>&1; }

if [ ! -e "$has_moved" ]; then
    [ "$(sql -e "SELECT COUNT(*) FROM mysql.user WHERE user = 'root' AND host = '_%'")" != 0 ] || exit 0
fi
case $(sql $loopback -e 'SELECT CURRENT_USER()') in
'root@_%') touch "$has_moved" 2>/dev/null; echo "$loopback" ;;
root@* | 'ERROR 1045'*) rm -f "$has_moved" ;;
*) [ ! -e "$has_moved" ] || echo "$loopback" ;;  # the server is busy
esac
