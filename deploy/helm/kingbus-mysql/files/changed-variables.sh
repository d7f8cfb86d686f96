# Prints the variables whose options were added, changed or removed between the option files $1 and $2.
# The operator finds the same ones during an update: see kingbus_operator.planning.changed_options.
set -euo pipefail
export LC_ALL=C

# Prints NAME=VALUE for each option that the server reads. If a name is repeated, its last line counts.
server_options() {
    local line name is_for_server=
    local -A values=()
    while read -r line || [[ $line ]]; do
        if [[ ${line,,} =~ ^\[[[:space:]]*(mysqld(-[0-9.]+)?|server)[[:space:]]*\] ]]; then
            is_for_server=yes
        elif [[ $line == \[* ]]; then
            is_for_server=
        elif [[ $is_for_server && $line =~ ^([-_.[:alnum:]]+)[[:space:]]*(=[[:space:]]*(.*)|#.*)?$ ]]; then
            name=${BASH_REMATCH[1],,}
            name=${name//-/_}
            values[${name#loose_}]=${BASH_REMATCH[3]}
        fi
    done <"$1"
    for name in "${!values[@]}"; do printf '%s=%s\n' "$name" "${values[$name]}"; done
}

# `skip_name_resolve` is a variable, but `skip_autocommit` only turns one off.
{ server_options "$1"; server_options "$2"; } | sort | uniq -u | cut -d= -f1 |
    sed -E 'p; s/^((loose|skip|disable|enable)_)+//' |
    while read -r option; do
        case $option in
        default_time_zone) echo time_zone ;;
        character_set_server | collation_server) printf '%s\n' character_set_server collation_server ;;
        ansi) printf '%s\n' sql_mode transaction_isolation ;;
        max_join_size) printf '%s\n' max_join_size sql_big_selects ;;
        *) echo "$option" ;;
        esac
    done | sort -u
