# Values of the chart, with their defaults. values.schema.json refuses what is not here.

# The image holds the operator and the nodes. `make image` or any builder makes it from the Dockerfile; put it where your
# cluster can pull it from.
image:
  repository: kingbus
  # Default: the chart's appVersion.
  tag: ""
  # sha256:…; wins over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets, for the operator's own pods. For the nodes: spec.imagePullSecrets of each BinlogCluster.
  pullSecrets: []

# One works, the others wait to take over (the Lease kingbus-operator decides; so one release in a namespace). Clusters run and fail over without any.
replicas: 2

# Namespaces whose BinlogClusters are looked after. Empty: all, with a ClusterRole. Otherwise the operator gets a Role in each
# of them, and they must exist.
watchNamespaces: []

# Where several operators see the same namespaces, each cluster names its own one: those with this spec.operatorClass are looked
# after; with an empty one those that name none.
operatorClass: ""

# A new release of the operator brings its own image to all clusters that name none. So many of them get it at the same time;
# each may say more in spec.updates.
updatesAtOnce: 1

# The DNS domain of your Kubernetes.
clusterDomain: cluster.local

log:
  # debug, info, warning or error
  level: info
  # json or text
  format: json

rbac:
  # false: you bind what the operator needs to its ServiceAccount yourself.
  create: true
  # Adds BinlogCluster to Kubernetes' own roles view, edit and admin.
  aggregate: true

serviceAccount:
  create: true
  # Default: the name of the Deployment.
  name: ""
  annotations: {}

resources:
  requests: {cpu: 20m, memory: 96Mi}
  limits: {memory: 256Mi}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Default: the operator's pods prefer different machines.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

# Keeps one operator pod while machines are drained. Made when there are two replicas or more.
podDisruptionBudget:
  create: true

# Lets the pods of a cluster change nothing of its leader Service but who leads, and nobody name a Secret in a BinlogCluster who
# may not get it. It is for the whole Kubernetes; false: somebody else sees to that (docs/security.md).
admissionPolicy:
  create: true

networkPolicy:
  # Who may reach the operator's port 8081 beside the kubelet: your Prometheus, as in `from` of a NetworkPolicy. Empty: every pod,
  # and no NetworkPolicy is made.
  from: []

metrics:
  # A Service for /healthz, /readyz and /metrics of the operator, port 8081.
  service: true
  # A PodMonitor for the operator; needs the Prometheus operator. The nodes of each cluster get their own, from the operator
  # (spec.monitoring of the BinlogCluster).
  podMonitor: false
  # A PrometheusRule with the operator's alerts.
  prometheusRule: false
  # Labels of both, by which your Prometheus finds them: {release: NAME} for a default kube-prometheus-stack. Each cluster
  # sets its own in spec.monitoring.labels.
  labels: {}

# Further environment variables and arguments of the operator.
extraEnv: []
extraArgs: []

# A cluster to begin with. Its Secrets are yours to make (docs/kubernetes.md); it is deleted with the release.
exampleCluster:
  create: false
  name: orders
  # The spec of the BinlogCluster, as in `kubectl explain blc.spec`.
  spec:
    replicas: 3
    source:
      endpoints:
        - host: mysql-0.mysql
      # Keys: username and password; publicKey, the public_key.pem of a MySQL.
      credentialsSecretRef:
        name: orders-source
    access:
      # One key per user name, its value is the password.
      usersSecretRef:
        name: orders-replicas
    storage:
      size: 50Gi
