# Runs the Prometheus exporter with the arguments, and starts it again when it has ended or its password has changed.
# A container that ended with the exporter would make the pod of a sound server unready.

line_ends=$(printf '\n\r')

# Like the Job that creates the account, this ignores a line ending.
password() {
    text=$(cat "$PASSWORD_FILE" 2>/dev/null)
    printf %s "${text%"${text##*[!$line_ends]}"}"
}

trap 'kill "$exporter" 2>/dev/null; exit 0' TERM INT
while :; do
    secret=$(password)
    MYSQLD_EXPORTER_PASSWORD=$secret mysqld_exporter "$@" &
    exporter=$!
    while kill -0 "$exporter" 2>/dev/null && [ "$(password)" = "$secret" ]; do
        sleep 2 &
        wait $!  # unlike sleep, this lets the trap run at once
    done
    kill "$exporter" 2>/dev/null
    wait "$exporter"
done
