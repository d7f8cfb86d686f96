# Creates the chart's databases and accounts on the source, and runs each init script that has never been started.
# A pod cannot do that when it starts, because it cannot tell its first start from one after the loss of its volume.
#   DATABASES  lines of: name [CHARACTER SET …] [COLLATE …]
#   ACCOUNTS   user names
#   GRANTS     lines of: user database privileges
#   EXPORTER   the exporter's user name, or empty
#   PASSWORDS  a directory with a file for root and for each of those users
#   INITDB     a directory with a subdirectory of scripts for each ConfigMap or Secret
#   MAY_BE_STANDBY  set if the values name another source, so that no server may take writes for a long time
set -eu
export LC_ALL=C

# The Job is retried after any other exit code.
needs_a_person=3
# The record is in the database, so that it shares the fate of the data in a failover, a reinstallation and a restore.
record=kingbus_chart.init_scripts
# In a database that has moved here, this tells the accounts that the Job has created from those of the old source.
own_attribute='{"createdBy": "kingbus-mysql"}'
line_ends=$(printf '\n\r')
byte_order_mark=$(printf '\357\273\277')

fail() {
    printf '%s\n' "$1" >&2
    exit "${2:-1}"
}

# Like the nodes, this ignores the line ending that an editor or `echo` leaves in a Secret.
password() {
    text=$(cat "$PASSWORDS/$1")
    printf %s "${text%"${text##*[!$line_ends]}"}"
}

on_source() {
    MYSQL_PWD=$root_password mysql --host="$SOURCE_HOST" --port="$SOURCE_PORT" --user=root \
        --ssl-mode=VERIFY_IDENTITY --ssl-ca="$SOURCE_CA" --connect-timeout=2 --default-character-set=utf8mb4 \
        --skip-column-names "$@"
}

# Runs the statements in $1. They may have passwords, so they are not an argument of the client.
sql() {
    printf '%s\n' "SET SESSION sql_mode = '', autocommit = ON;" "$1" | on_source --binary-mode
}

# Sets `root_password`. Sets `answer` to 1 if the server is closed to writes, to 0 if not, or to the client's error.
log_in() {
    # A server that an earlier chart has set up has kept a byte order mark and a carriage return in the password.
    for root_password in "$(password root | sed "1s/^$byte_order_mark//")" "$(cat "$PASSWORDS/root")"; do
        answer=$(on_source -e 'SELECT @@read_only OR @@offline_mode' 2>&1) && return
        case $answer in 'ERROR 1045'*) ;; *) break ;; esac
    done
    return 1
}

wait_for_source() {
    reported=
    until log_in && [ "$answer" = 0 ]; do
        case $answer in
        1) answer="the server is read-only or fenced" ;;
        'ERROR 200'[2356]* | 'ERROR 2013'* | 'ERROR 3032'* | 'ERROR 1040'* | 'ERROR 1053'*) ;;  # absent, fenced or busy
        'ERROR 1045'*) fail "$SOURCE_HOST refuses root's password. Put the current one into the Secret $ROOT_SECRET" ;;
        *) fail "cannot log in to $SOURCE_HOST as root: $answer" ;;
        esac
        if [ -n "${MAY_BE_STANDBY:-}" ]; then
            echo "$SOURCE_HOST takes no writes, as in a standby, so nothing was created. This Job runs again when the"
            echo "values of the standby are removed, or those of the databases and accounts are changed"
            exit 0
        fi
        [ "$answer" = "$reported" ] || printf '%s\n' "waiting for $SOURCE_HOST: $answer"
        reported=$answer
        sleep 2
    done
}

# Returns whether user $1 has an account from the old source, at a host that matches the pattern $2.
is_moved_account() {
    [ "$has_moved" = 1 ] || return 1
    count=$(sql "SELECT COUNT(*) FROM mysql.user WHERE user = '$1' AND host LIKE '$2'
        AND NOT JSON_CONTAINS(IFNULL(User_attributes, '{}'), '$own_attribute', '\$.metadata') <=> 1;") || exit 1
    [ "$count" != 0 ]
}

# Creates the account of user $1 at host $2, and gives it the password in its Secret.
create_account() {
    secret=$(password "$1" | sed "s/[\\\\']/&&/g")
    [ -n "$secret" ] || fail "the Secret of the account $1 has an empty password. Put one into it"
    # After a dump has replaced mysql.user, the server still remembers the account. FLUSH PRIVILEGES would forget it,
    # but also the nodes' accounts.
    is_stored=$(sql "SELECT COUNT(*) FROM mysql.user WHERE user = '$1' AND host = '$2';")
    [ "$is_stored" != 0 ] || sql "DROP USER IF EXISTS '$1'@'$2';"
    mark=
    [ "$has_moved" = 0 ] || mark="ATTRIBUTE '$own_attribute'"
    sql "CREATE USER IF NOT EXISTS '$1'@'$2' IDENTIFIED BY '$secret' $mark;
        ALTER USER '$1'@'$2' IDENTIFIED BY '$secret';"
    echo "the account $1 has the password in its Secret"
}

create_databases() {
    printf '%s\n' "$DATABASES" | while read -r database options; do
        [ -z "$database" ] || sql "CREATE DATABASE IF NOT EXISTS \`$database\` $options;"
    done
}

grant_privileges() {
    is_literal=$(sql 'SELECT @@partial_revokes;')  # otherwise, an underscore in a GRANT stands for any character
    printf '%s\n' "$GRANTS" | while read -r user database privileges; do
        [ "$is_literal" = 1 ] || database=$(printf %s "$database" | sed 's/_/\\_/g')
        [ -z "$user" ] || is_moved_account "$user" % || sql "GRANT $privileges ON \`$database\`.* TO '$user'@'%';"
    done
}

# The account lacks CONNECTION_ADMIN, so fencing shuts it out. Its password is of no use outside a server's pod.
create_exporter_account() {
    create_account "$EXPORTER" 127.0.0.1
    sql "ALTER USER '$EXPORTER'@'127.0.0.1' WITH MAX_USER_CONNECTIONS 3 PASSWORD EXPIRE NEVER;
        GRANT PROCESS, REPLICATION CLIENT ON *.* TO '$EXPORTER'@'127.0.0.1';
        GRANT SELECT ON performance_schema.* TO '$EXPORTER'@'127.0.0.1';
        DROP USER IF EXISTS '$EXPORTER'@'_%';"  # a standby of release 0.6.0 has made that one for all hosts
}

# Prints the scripts' names in order. Kubernetes allows only letters, digits, '-', '_' and '.' in them.
script_names() {
    for file in "$INITDB"/*/*; do
        [ ! -f "$file" ] || echo "${file##*/}"
    done | sort
}

# Sets `file` to the path of the script $1.
find_script() {
    set -- "$1" "$INITDB"/*/"$1"
    [ $# = 2 ] || fail "several init scripts have the name $1. Rename all but one" $needs_a_person
    case $1 in
    *.sql) ;;
    *.sql.gz) gzip -t "$2" || fail "the init script $1 is damaged. Compress it again" $needs_a_person ;;
    *) fail "the init script $1 is not a .sql or .sql.gz file. Remove it" $needs_a_person ;;
    esac
    file=$2
}

read_script() {
    case $file in *.gz) gzip -dc "$file" ;; *) cat "$file" ;; esac
}

# mysqldump writes these statements by default.
refuse_harmful_script() {
    if read_script | grep -aEiq '(sql_log_bin|gtid_purged)[[:space:]`]*:?='; then
        fail "the init script $1 sets sql_log_bin or gtid_purged, so a failover could lose its changes.
Remove those statements, or make the dump with --set-gtid-purged=OFF" $needs_a_person
    elif read_script | grep -aq '^USE `mysql`;'; then
        fail "the init script $1 would replace the servers' accounts.
Make the dump with --databases and the application's databases" $needs_a_person
    fi
}

# Running the first statements of a script again could duplicate or delete rows, so only a person decides that.
fail_unfinished() {
    fail "the init script $1 was started and has not finished, so the scripts after it have not run.
Once it has stopped, either undo its changes and have it run again:
  DELETE FROM $record WHERE name = '$1';
or complete its work yourself:
  UPDATE $record SET finished = UTC_TIMESTAMP() WHERE name = '$1';
Then delete this Job, and upgrade the release" "$2"
}

run_script() {
    refuse_harmful_script "$1"
    # The primary key stops a second Job here.
    sql "INSERT INTO $record (name, sha256, started) VALUES ('$1', '$2', UTC_TIMESTAMP());"
    echo "running the init script $1"
    if ! error=$(read_script | on_source --comments ${APP_DATABASE:+"--database=$APP_DATABASE"} 2>&1 >/dev/null); then
        case $file in "$INITDB"/secret/*)  # the server's message can quote a password
            error=$(printf '%s\n' "$error" | sed -n 's/^\(ERROR [0-9]* ([0-9A-Z]*) at line [0-9]*\).*/\1/p')
        esac
        printf '%s\n' "$error" >&2
        fail_unfinished "$1" $needs_a_person
    fi
    for _ in 1 2 3; do  # the source may change just now
        sql "UPDATE $record SET finished = UTC_TIMESTAMP() WHERE name = '$1';" && return
        wait_for_source
    done
    fail_unfinished "$1" $needs_a_person
}

run_new_scripts() {
    names=$(script_names)
    [ -n "$names" ] || return 0
    for name in $names; do find_script "$name"; done
    sql "CREATE DATABASE IF NOT EXISTS ${record%.*};
        CREATE TABLE IF NOT EXISTS $record (
            name VARCHAR(253) COLLATE ascii_bin PRIMARY KEY,
            sha256 CHAR(64) NOT NULL,
            started DATETIME NOT NULL,
            finished DATETIME
        ) ENGINE = InnoDB;"
    for name in $names; do
        find_script "$name"
        digest=$(read_script | sha256sum | cut -c1-64)
        state=$(sql "SELECT IF(finished IS NULL, 'unfinished', IF(sha256 = '$digest', 'done', 'edited'))
            FROM $record WHERE name = '$name';")
        case $state in
        '') run_script "$name" "$digest" ;;
        done) echo "the init script $name has run before" ;;
        edited) echo "the init script $name was edited after it ran, and is skipped. Put changes into a new script" ;;
        *) fail_unfinished "$name" 1 ;;  # the Job that this one replaces may yet finish it
        esac
    done
}

wait_for_source
has_moved=$(sql "SELECT COUNT(*) FROM mysql.user WHERE user = 'root' AND host = '_%';")
create_databases
for user in $ACCOUNTS; do
    if is_moved_account "$user" %; then
        echo "the account $user is from the old source, and keeps its password and its privileges"
    else
        create_account "$user" %
    fi
done
grant_privileges
[ -z "$EXPORTER" ] || is_moved_account "$EXPORTER" 127.0.0.1 || create_exporter_account
run_new_scripts
