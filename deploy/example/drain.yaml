# The preStop hook: the output of `kingbus source drain --print kubernetes`, for the StatefulSet `mysql`.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mysql}
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 300  # for the hook and the server's shutdown
      containers:
        - name: mysql  # the database's container
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    #!/bin/sh
                    # Drains the MySQL or MariaDB server on this machine before it stops, as `kingbus source drain` does.
                    #
                    # It marks the server, waits for Kingbus to switch over, and fences the server whether or not that has happened.
                    # Arguments go to the client. The login is root with the password from the image's variables, or else the client's own.
                    # With --announce as its first argument, it only tells the server that it has the hook, so that status can show that.
                    #   KINGBUS_DRAIN_TIMEOUT  seconds to wait for Kingbus (20)
                    #   KINGBUS_DRAIN_CLIENT   the client program (mariadb or mysql)

                    fail() {
                        echo "kingbus-drain: $1" >&2
                        exit 1
                    }

                    pause() {
                        sleep 0.2 2>/dev/null || sleep 1
                    }

                    announces=
                    if [ "${1:-}" = --announce ]; then
                        announces=yes
                        shift
                    fi

                    # systemd also runs ExecStop after the server has ended by itself.
                    [ -n "${SERVICE_RESULT:-}" ] && [ -z "${MAINPID:-}" ] && exit 0

                    client=${KINGBUS_DRAIN_CLIENT:-$(command -v mariadb || command -v mysql)}
                    [ -n "$client" ] || fail "found no mariadb or mysql in PATH, so the server is not fenced. Set KINGBUS_DRAIN_CLIENT"
                    limit=$(command -v timeout)
                    seconds=${KINGBUS_DRAIN_TIMEOUT:-20}
                    case $seconds in *[!0-9]* | 0?*)
                        echo "kingbus-drain: KINGBUS_DRAIN_TIMEOUT is not a number of seconds: using 20" >&2
                        seconds=20
                    esac

                    # An option file may name another host, such as the load balancer.
                    host=--host=localhost
                    for option; do
                        case $option in -h* | --host | --host=*) host= ;; esac
                    done

                    # Runs the statements in $1, with the other arguments for the client. A fence ends this session too, so it tries again.
                    sql() (
                        statements=$1
                        shift
                        if [ -n "$as_root" ]; then
                            [ -z "$password" ] || export MYSQL_PWD="$password"
                            set -- "$@" --user=root
                        fi
                        send() {
                            printf 'SET SESSION sql_mode = 0;\n%s\n' "$statements" |
                                ${limit:+"$limit" 10} "$client" "$@" $host --connect-timeout=5 --batch --skip-column-names --skip-table
                        }
                        for _ in 1 2; do
                            send "$@" 2>/dev/null
                            status=$?
                            [ $status = 1 ] || exit $status  # it has succeeded, or timed out
                            pause
                        done
                        send "$@"
                    )

                    password=${MARIADB_ROOT_PASSWORD:-${MYSQL_ROOT_PASSWORD:-}}
                    file=${MARIADB_ROOT_PASSWORD_FILE:-${MYSQL_ROOT_PASSWORD_FILE:-}}
                    [ -z "$password" ] && [ -n "$file" ] && password=$(cat "$file")
                    as_root=${password:+yes}${MARIADB_ALLOW_EMPTY_ROOT_PASSWORD:-}${MYSQL_ALLOW_EMPTY_PASSWORD:-}
                    version=$(sql 'SELECT VERSION();' "$@")
                    if [ -z "$version" ] && [ -n "$as_root" ]; then  # the variables hold only the first password that root had
                        as_root=
                        version=$(sql 'SELECT VERSION();' "$@")
                    fi

                    case $version in
                    '')
                        fail "cannot log in, so the server is not fenced. Check that it is running, and the login"
                        ;;
                    *MariaDB*)
                        variable=init_slave
                        soft=SOFT
                        own="CAST(@@GLOBAL.init_connect AS BINARY)"
                        signal="'SIGNAL SQLSTATE ''08004'' SET MESSAGE_TEXT = ''closed: Kingbus opens this server when it is the source'''"
                        is_fenced="LEFT($own, 6) = 'SIGNAL'"
                        fence="init_connect = IF($is_fenced, $own, CONCAT_WS('; ', $signal, NULLIF($own, '')))"
                        ;;
                    *)
                        variable=init_replica
                        soft=
                        is_fenced=@@GLOBAL.offline_mode
                        fence="offline_mode = 1"
                        ;;
                    esac

                    if [ -n "$announces" ]; then
                        sql 'SET GLOBAL kingbus_hook.key_cache_age_threshold = 100;' "$@" || fail "log in as an administrator"
                        exit 0
                    fi

                    mark="'/* kingbus: drained */'"
                    own="CAST(IFNULL(@@GLOBAL.$variable, '') AS BINARY)"
                    if sql "SET GLOBAL $variable = IF(LEFT($own, 22) = $mark, $own, CONCAT($mark, $own));" "$@"; then
                        # Only a source has semi-sync on, and Kingbus fences it last.
                        waiting="SHOW GLOBAL VARIABLES WHERE Value = 'ON' AND NOT ($is_fenced)
                            AND Variable_name IN ('rpl_semi_sync_source_enabled', 'rpl_semi_sync_master_enabled');"
                        if [ -z "$(sql "$waiting" "$@")" ]; then  # Kingbus fences a replica once it has routed the reads elsewhere
                            waiting="SHOW GLOBAL VARIABLES WHERE Variable_name = 'read_only' AND Value <> 'OFF' AND NOT ($is_fenced);"
                            [ "$seconds" -le 5 ] || seconds=5
                            is_replica=yes
                        elif [ -n "$soft" ]; then  # privileged clients pass MariaDB's fence, and the shutdown would release their commits
                            fence="$fence, GLOBAL tx_read_only = 1"
                        fi
                        deadline=$(($(date +%s) + seconds))
                        while [ -n "$(sql "$waiting" "$@")" ]; do
                            if [ "$(date +%s)" -ge $deadline ]; then
                                [ -n "${is_replica:-}" ] ||
                                    echo "kingbus-drain: Kingbus has not fenced the server within $seconds s: fencing it now" >&2
                                break
                            fi
                            pause
                        done
                    fi

                    sql "SET GLOBAL $fence;" "$@" || fail "the server is not fenced. Log in as an administrator"

                    # When MariaDB kills the session that waits for an acknowledgement, it reports success to the commits behind it. So one
                    # that is stuck is killed last. If there is none, any session may become it, and KILL SOFT lets its commit wait.
                    sessions="FROM information_schema.PROCESSLIST WHERE id <> CONNECTION_ID()"
                    clients="$sessions AND user NOT IN ('system user', 'event_scheduler')
                        AND command <> 'Daemon' AND command NOT LIKE 'Binlog Dump%'"  # also 'Killed': KILL QUERY leaves a client connected
                    waits="state LIKE '%semi-sync ACK%'"
                    all="LIMIT 1000000;"  # whatever sql_select_limit is
                    stuck=$(sql "SELECT id $sessions AND $waits LIMIT 1;" "$@")
                    [ -z "$stuck" ] || { pause; stuck=$(sql "SELECT id $sessions AND $waits AND id = $stuck $all" "$@"); }
                    kill="KILL $soft"
                    [ -z "$stuck" ] || kill=KILL
                    skipped=${stuck:-0}
                    for _ in 1 2 3 4 5; do  # a client that was logging in shows up in a later round
                        others=$(sql "SELECT id $clients AND id NOT IN ($skipped) $all" "$@") || break
                        kills=
                        for id in ${others:-$stuck}; do
                            kills="$kills$kill $id;
                    "
                            skipped="$skipped, $id"
                        done
                        [ -z "$kills" ] || sql "$kills" "$@" --force 2>/dev/null || break  # a session may have ended already
                        is_killed=yes
                        [ -n "$others" ] || break
                    done

                    # A commit that still waits after KILL SOFT would block the shutdown. It may end once no client is left to see that.
                    orphan="SELECT id $sessions AND $waits AND command = 'Killed'
                        AND NOT EXISTS (SELECT 1 $clients AND command <> 'Killed') $all"
                    if [ -n "${is_killed:+$soft}" ] && [ -n "$(sql "$orphan" "$@")" ] && sleep 2 && [ -n "$(sql "$orphan" "$@")" ]; then
                        sql "SET GLOBAL rpl_semi_sync_master_enabled = OFF;" "$@"
                    fi
                    [ -n "${is_killed:-}" ] || fail "the server refuses new clients, but the old ones may still be connected"
                  - kingbus-drain  # options for the client can follow
