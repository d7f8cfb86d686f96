# A throwaway MySQL for `kubectl kingbus binlogs undo --spare spare`: docs/reference/kubernetes.md#undo
apiVersion: v1
kind: Service
metadata: {name: spare}
spec:
  publishNotReadyAddresses: true
  selector: {app: kingbus-spare}
  ports: [{name: mysql, port: 3306}]
---
apiVersion: v1
kind: Pod
metadata:
  name: spare
  labels: {app: kingbus-spare}
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    seccompProfile: {type: RuntimeDefault}
    runAsUser: 999  # delete on OpenShift, which chooses it
    fsGroup: 999  # delete on OpenShift
  containers:
    - name: mysql
      image: mysql:8.4  # the source's release
      args:
        - --server-id=4000000001
        - --log-bin=binlog
        - --event-scheduler=OFF
        - --gtid-mode=ON  # delete for MariaDB
        - --enforce-gtid-consistency=ON  # delete for MariaDB
      env:
        - {name: MYSQL_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: spare, key: password}}}
        - {name: MYSQLD_PARENT_PID, value: "1"}  # tells the server that it is restarted after a clone
      # The port is closed while the image sets up the new server.
      startupProbe: {tcpSocket: {port: 3306}, periodSeconds: 2, failureThreshold: 300}
      resources: {requests: {cpu: 250m, memory: 1Gi}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: data, mountPath: /var/lib/mysql}
  volumes:
    - {name: data, emptyDir: {}}  # must hold the affected tables and their binlog, or the whole of a clone backup
