# An optional S3 server (SeaweedFS) for the archive, at http://store:8333. It creates a bucket on the first write.
# Only for trying: everyone knows its key, it has no TLS, and it is lost together with the database that it should save.
apiVersion: v1
kind: Secret
metadata: {name: orders-archive}
stringData:
  credentials: |
    [default]
    aws_access_key_id = example-key
    aws_secret_access_key = example-secret
---
apiVersion: v1
kind: Secret
metadata: {name: store}
stringData:
  s3.json: |
    {"identities": [{"name": "orders", "actions": ["Admin", "Read", "Write", "List"],
                     "credentials": [{"accessKey": "example-key", "secretKey": "example-secret"}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: store}
spec:
  selector: {app: store}
  ports: [{name: s3, port: 8333}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  serviceName: store
  replicas: 1
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: store
          image: chrislusf/seaweedfs:4.09
          workingDir: /data
          command: [weed]
          args:
            - -logtostderr
            - server
            - -dir=/data
            - -ip=127.0.0.1  # its other ports ask for no key
            - -s3
            - -s3.ip.bind=0.0.0.0
            - -s3.port=8333
            - -s3.port.iceberg=0
            - -s3.config=/etc/store/s3.json
            - -master.peers=none
            - -master.telemetry=false
            - -master.volumeSizeLimitMB=100
            - -volume.max=20
          resources: {requests: {cpu: 50m, memory: 128Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          readinessProbe: {tcpSocket: {port: 8333}, periodSeconds: 2}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: identities, mountPath: /etc/store}
      volumes: [{name: identities, secret: {secretName: store}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
