# Restores the server `restored` from the archive of the deleted cluster `orders`: docs/reference/restore.md#the-restore-pod
# While the BinlogCluster exists, use `kubectl kingbus restore` instead.
apiVersion: v1
kind: Pod
metadata:
  name: orders-restore
spec:
  restartPolicy: Never
  # With a role instead of credentials: a serviceAccountName that may read the bucket.
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    seccompProfile: {type: RuntimeDefault}
    runAsUser: 10001  # delete on OpenShift, which chooses it. Elsewhere, the server's image would start as root
    fsGroup: 10001  # delete on OpenShift
  initContainers:
    - name: tools  # copies the server's client, which the Kingbus image lacks
      image: mysql:8.4  # the source's release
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
  containers:
    - name: restore
      image: kingbus:0.7.0
      args:
        - restore
        - --into=restored:3306  # this server must be able to connect to the pod
        - --until=2026-12-15T14:03:07Z
        - --config=/etc/kingbus/config/kingbus.yaml
        - --defaults-file=/etc/kingbus/login/my.cnf
      env:
        - {name: PATH, value: "/tools/bin:/opt/kingbus/bin:/usr/local/bin:/usr/bin:/bin"}
      resources: {requests: {cpu: 100m, memory: 256Mi}}
      securityContext: *restricted
      volumeMounts:
        - {name: tools, mountPath: /tools, readOnly: true}
        - {name: login, mountPath: /etc/kingbus/login, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: config, mountPath: /etc/kingbus/config, readOnly: true}
        - {name: archive, mountPath: /etc/kingbus/archive, readOnly: true}
        - {name: archive-keys, mountPath: /etc/kingbus/archive-keys, readOnly: true}
        - {name: archive-tls, mountPath: /etc/kingbus/archive-tls, readOnly: true}
  volumes:
    - {name: tools, emptyDir: {}}
    - {name: login, secret: {secretName: orders-restore}}  # my.cnf, with an administrator of that server
    - {name: tmp, emptyDir: {}}
    - {name: config, configMap: {name: orders-restore}}  # kingbus.yaml. The cluster needs the name orders-config
    - {name: archive, secret: {secretName: orders-archive, optional: true}}
    - {name: archive-keys, secret: {secretName: orders-archive-key, optional: true}}
    - {name: archive-tls, secret: {secretName: orders-archive-ca, optional: true, items: [{key: ca.crt, path: ca.crt}]}}
