# Verifies the backups and the binlogs of the cluster `orders` on a throwaway MySQL: docs/tasks/verify-a-backup.md#on-kubernetes
apiVersion: batch/v1
kind: CronJob
metadata:
  name: orders-drill
spec:
  schedule: "0 4 * * 0"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: 14400  # how long a verification may take
      template:
        spec:
          restartPolicy: Never
          # With a role instead of credentials: a serviceAccountName that may read the bucket, and to record the result, write to it.
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            seccompProfile: {type: RuntimeDefault}
            runAsUser: 10001  # delete on OpenShift, which chooses it. Elsewhere, the server's image would start as root
            fsGroup: 10001  # delete on OpenShift
          initContainers:
            - name: tools  # copies the server's client, which the Kingbus image lacks
              image: &mysql mysql:8.4  # the source's release
              command:
                - sh
                - -ec
                - |
                  mkdir -p /tools/bin /tools/lib
                  for name in mysql mariadb; do
                    program=$(command -v $name) || continue
                    libraries=$(ldd "$program" | grep -o '/[^ ]*')
                    # Before version 2.34, glibc loads these to resolve host names.
                    resolvers=$(ls $(dirname $(echo "$libraries" | grep /libc.so))/lib*.so.2 | grep -E 'nss_(dns|files)|resolv' || :)
                    for file in "$program" $libraries $resolvers; do cp -Lf "$file" /tools/lib; done
                    loader=$(basename $(echo "$libraries" | grep /ld-))
                    printf '#!/bin/sh\nexec /tools/lib/%s --library-path /tools/lib /tools/lib/%s "$@"\n' $loader $name > /tools/bin/$name
                    chmod +x /tools/bin/$name
                  done
                  ls /tools/bin | grep . || { echo 'this image has no mysql or mariadb client: use that of your server'; exit 1; }
              resources: {requests: {cpu: 50m, memory: 64Mi}}
              securityContext: &restricted {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: tools, mountPath: /tools}
            - name: server  # runs until the drill ends, and listens only inside the pod
              image: *mysql
              restartPolicy: Always
              args:
                - --server-id=4000000000
                - --gtid-mode=ON
                - --enforce-gtid-consistency=ON
                - --event-scheduler=OFF
                - --bind-address=127.0.0.1
                - --mysqlx=OFF
              env:
                - {name: MYSQL_ALLOW_EMPTY_PASSWORD, value: "yes"}
                - {name: MYSQLD_PARENT_PID, value: "1"}  # tells the server that it is restarted after a clone
              resources: {requests: {cpu: 250m, memory: 1Gi}}
              securityContext: *restricted
              volumeMounts:
                - {name: data, mountPath: /var/lib/mysql}
          containers:
            - name: drill
              image: kingbus:0.7.0
              env:
                - {name: QUERY, value: "SELECT COUNT(*) FROM shop.orders"}
              command:
                - bash
                - -euc
                - |
                  PATH=/tools/bin:$PATH
                  printf '[client]\nuser=root\n' > /tmp/my.cnf
                  # A container has no locale, and the client would choose latin1.
                  sql() { mysql --defaults-file=/tmp/my.cnf -h 127.0.0.1 -P 3306 --default-character-set=utf8mb4 "$@"; }
                  until sql -e 'DO 1' 2>/dev/null; do sleep 1; done
                  # A clone restarts with only the source's accounts, so it needs the Secret orders-restore.
                  source=/etc/kingbus/restore/my.cnf; test -f $source || source=/tmp/my.cnf
                  kingbus backup verify --into=127.0.0.1:3306 --config=/etc/kingbus/config/kingbus.yaml --defaults-file=/tmp/my.cnf \
                    --source-defaults-file=$source >&2
                  sql -e "$QUERY"  # on the data of the newest backup
              resources: {requests: {cpu: 100m, memory: 256Mi}}
              securityContext: *restricted
              volumeMounts:
                - {name: tools, mountPath: /tools, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: config, mountPath: /etc/kingbus/config, readOnly: true}
                - {name: restore, mountPath: /etc/kingbus/restore, readOnly: true}
                - {name: archive, mountPath: /etc/kingbus/archive, readOnly: true}
                - {name: archive-keys, mountPath: /etc/kingbus/archive-keys, readOnly: true}
                - {name: archive-tls, mountPath: /etc/kingbus/archive-tls, readOnly: true}
          volumes:
            - {name: tools, emptyDir: {}}
            - {name: tmp, emptyDir: {}}
            - {name: data, emptyDir: {}}  # must hold the whole database
            - {name: config, configMap: {name: orders-config}}
            - {name: restore, secret: {secretName: orders-restore, optional: true}}  # my.cnf with an administrator of the source
            - {name: archive, secret: {secretName: orders-archive, optional: true}}
            - {name: archive-keys, secret: {secretName: orders-archive-key, optional: true}}
            - name: archive-tls
              secret: {secretName: orders-archive-ca, optional: true, items: [{key: ca.crt, path: ca.crt}]}
