# Two MySQL servers with default settings, as a user has them before adding failover.
apiVersion: v1
kind: Service
metadata: {name: mysql}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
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
  selector: {matchLabels: {app: mysql}}
  template:
    metadata: {labels: {app: mysql}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {labelSelector: {matchLabels: {app: mysql}}, topologyKey: kubernetes.io/hostname}
      initContainers:
        - name: hold  # stands for the time that a volume and a large database take to come back
          image: &mysql mysql:8.4
          command: [sh, -c, "mkdir -p /volume/data; while [ -e /volume/hold ]; do sleep 0.2; done"]
          securityContext: &restricted {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /volume}]
      containers:
        - name: mysql
          image: *mysql
          args: [--mysqlx=OFF]
          env: [{name: MYSQL_ALLOW_EMPTY_PASSWORD, value: "yes"}]
          securityContext: *restricted
          readinessProbe:  # fails on a fenced server, like a probe that logs in as an application
            exec: {command: [sh, -c, 'test "$(mysql -h127.0.0.1 -uroot -Ne "SELECT @@offline_mode")" = 0']}
            periodSeconds: 2
            timeoutSeconds: 10
          volumeMounts:
            - {name: data, mountPath: /var/lib/mysql, subPath: data}
            - {name: data, mountPath: /volume}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
