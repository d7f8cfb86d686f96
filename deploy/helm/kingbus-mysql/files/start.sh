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
options=/etc/mysql/conf.d/my.cnf
last_options=$data/last-start.cnf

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

# Removes the variable $1 from the file of SET PERSIST. RESET PERSIST would need a running server, and a second start.
reset_persist() {
    local text='"([^"\\]|\\.)*"' file
    local entry="\"$1\" *: *\\{ *\"Value\" *: *$text *, *\"Metadata\" *: *\\{($text|[^\"}])*\\} *\\}"
    for file in "$data"/mysqld-auto.cnf*; do  # the server prefers the backup that a crash may have left
        grep -q "\"$1\"" "$file" || continue
        say "my.cnf has changed $1, so its persisted value is removed"
        (umask 027; LC_ALL=C sed -E "s/$entry *, *//g; s/(, *)?$entry//g" "$file" >"$data/persisted.new")
        sync "$data/persisted.new"
        mv "$data/persisted.new" "$file"
    done
}

# A persisted value overrides my.cnf, and Kingbus persists the values that it carries over from the source.
apply_changed_options() {
    local changed name
    # Without a record, the lines of myCnf count as new. They follow the first empty line.
    changed=$(bash "$scripts/changed-variables.sh" <(cat "$last_options" 2>/dev/null || sed '/^$/q' $options) $options)
    for name in $changed; do
        case $name in
        # These are not the source's values, but those with which Kingbus fences the server and runs its replication.
        server_id | *read_only | offline_mode | sync_binlog | rpl_* | replica_* | slave_* | init_replica | init_slave) ;;
        *) reset_persist "$name" ;;
        esac
    done
    # A full volume must not keep the server from starting.
    { cat $options >"$last_options.new" && sync "$last_options.new" "$data" && mv "$last_options"{.new,}; } ||
        say "cannot record the options in $last_options"
}

# A container's first process ignores a signal that it has no handler for. When it ends, so do all others.
trap 'exit 143' TERM

if [[ ! -d $data/mysql ]]; then
    [[ -d $finished ]] || set_up "$@"
    move_into_place
fi
rm -rf "$unfinished" "$finished"
apply_changed_options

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
