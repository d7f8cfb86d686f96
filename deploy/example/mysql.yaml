# Every pod with a new volume starts as the same empty, read-only server. Its name gives it no role: only Kingbus makes
# a server writable, and only the one with the source's history. prepare.sh creates its accounts and settings.
apiVersion: v1
kind: Service
metadata: {name: mysql}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # Kingbus must reach a pod that is starting or terminating
  selector: {app: mysql}
  ports: [{name: mysql, port: 3306}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mysql}
spec:
  serviceName: mysql
  replicas: 2
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}  # Only for trying: the data is deleted with the example.
  selector: {matchLabels: {app: mysql}}
  template:
    metadata: {labels: {app: mysql}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      shareProcessNamespace: true  # lets the tutorial kill mysqld, which as process 1 would ignore that
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {labelSelector: {matchLabels: {app: mysql}}, topologyKey: kubernetes.io/hostname}
      containers:
        - name: mysql
          image: mysql:8.4
          args:
            - --gtid-mode=ON
            - --enforce-gtid-consistency=ON
            - --plugin-load-add=mysql_clone.so
            - --replica-parallel-workers=32  # with the default of 4, a failover has to wait for a replica that is behind
            # Without this, a restarted replica can skip cascades: docs/reference/prepare.md#cascades-after-a-restart
            - >-
              --init-replica=DO IF(EXISTS (SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS
              WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL'))
              AND EXISTS (SELECT 1 FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE = 'PROCESS'),
              (SELECT COUNT(*) FROM information_schema.INNODB_TABLES), 0)
            - --mysqlx=OFF
            - --pid-file=/var/run/mysqld/mysqld.pid
          env:
            - {name: MYSQL_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: mysql, key: root}}}
            - {name: SOURCE_PASSWORD, valueFrom: {secretKeyRef: {name: orders-source, key: password}}}
            - {name: ADMIN_PASSWORD, valueFrom: {secretKeyRef: {name: orders-source-admin, key: password}}}
          resources: {requests: {cpu: 100m, memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # A ping passes on a fenced server. By TCP, it fails while the image sets up a new one.
          startupProbe: {exec: &ping {command: [mysqladmin, --host=127.0.0.1, ping]}, timeoutSeconds: 5, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {exec: *ping, timeoutSeconds: 5, failureThreshold: 12}
          volumeMounts:
            - {name: data, mountPath: /var/lib/mysql, subPath: data}  # mysqld would refuse a volume's lost+found
            - {name: init, mountPath: /docker-entrypoint-initdb.d}
      volumes: [{name: init, configMap: {name: mysql-init}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
