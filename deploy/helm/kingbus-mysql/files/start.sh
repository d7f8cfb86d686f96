# Runs the server through the image's entrypoint. The arguments are options for mysqld.
#
# The entrypoint takes an interrupted first start for a finished one. So the first start works in a directory of its
# own, without a network, and its files move into place when it is complete. Only that directory is ever emptied.
set -euo pipefail
shopt -s nullglob

scripts=$(dirname "$0")
data=/var/lib/mysql
# No database has a dot in the name of its directory. These cannot be hidden, because InnoDB would not find its files.
unfinished=$data/first-start.unfinished
finished=$data/first-start.finished

say() { echo "kingbus-start: $1" >&2; }
fail() { say "$1"; exit 1; }

set_up() {
    if [[ ! -d $unfinished ]]; then
        for file in "$data"/*; do
            [[ -L $file && $file == *.sock ]] ||
                fail "the volume has $file, but no server. If you need none of its files, delete its claim and the pod"
        done
        mkdir "$unfinished"
    fi
    rm -rf "${unfinished:?}"/*

    local password socket=/var/run/mysqld/first-start.sock  # out of reach of the probe and the preStop hook
    password=$(sh "$scripts/root-password.sh")
    [[ $password ]] || fail "root's Secret has an empty password"
    FIRST_START_SCRIPTS=$scripts FIRST_START_SOCKET=$socket FIRST_START_PASSWORD=$password \
        MYSQL_ROOT_PASSWORD_FILE='' MYSQL_ALLOW_EMPTY_PASSWORD=yes \
        docker-entrypoint.sh mysqld "$@" --datadir="$unfinished" --socket=$socket --skip-networking \
        --super-read-only=OFF &
    wait $!  # unlike a command in the foreground, this lets the trap run

    sync "$unfinished"/*.cnf "$unfinished"
    mv -T "$unfinished" "$finished"
}

# This can be repeated after an interruption, because the directory `mysql`, which marks a server, moves last.
move_into_place() {
    for file in "$finished"/*; do
        [[ $file == "$finished/mysql" ]] || mv "$file" "$data"
    done
    sync "$data"
    mv "$finished/mysql" "$data"
    sync "$data"
}

# A container's first process ignores a signal that it has no handler for. When it ends, so do all others.
trap 'exit 143' TERM

if [[ ! -d $data/mysql ]]; then
    [[ -d $finished ]] || set_up "$@"
    move_into_place
fi
rm -rf "$unfinished" "$finished"

if ! grep -qs '"server_id"' "$data/mysqld-auto.cnf"; then
    say "this server lacks the settings of a finished first start, so it starts fenced. If it has no data that you \
need, delete its volume claim and the pod"
    set -- "$@" --super-read-only=ON --offline-mode=ON
fi

# As the first process, the entrypoint would ignore a SIGTERM, and the server would run until it is killed.
docker-entrypoint.sh mysqld "$@" &
server=$!
trap 'kill -TERM $server 2>/dev/null || true' TERM
while true; do
    wait $server && status=0 || status=$?
    kill -0 $server 2>/dev/null || exit $status  # a signal also ends the wait
done
