# The chart's values and their defaults. values.schema.json rejects any other key.

# One image holds the operator and the nodes. Build it from the Dockerfile, for example with `make image`, and push it to a
# registry that your cluster can pull from.
image:
  repository: kingbus
  # Default: the chart's appVersion.
  tag: ""
  # sha256:…; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets, for the operator's own pods. For the nodes: spec.imagePullSecrets of each BinlogCluster.
  pullSecrets: []

# One replica holds the Lease kingbus-operator and the others stand by, so install one release per namespace. Clusters keep running without any.
replicas: 2

# Namespaces whose BinlogClusters the operator manages. They must exist, and it gets a Role in each. If empty, it manages all
# namespaces with a ClusterRole.
watchNamespaces: []

# Manage only clusters with this spec.operatorClass, or, if empty, those without one. Use it when several operators watch the
# same namespaces.
operatorClass: ""

# How many clusters are updated at the same time after an operator upgrade. Clusters without spec.image follow the operator's
# image; each can defer its update with spec.updates.
updatesAtOnce: 1

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

log:
  # debug, info, warning or error
  level: info
  # json or text
  format: json

rbac:
  # If false, grant the operator's ServiceAccount its permissions yourself.
  create: true
  # Adds BinlogCluster to the built-in roles view, edit and admin.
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
# Default: the operator's pods prefer different hosts.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

# Keeps one operator pod running during drains. Created only with two or more replicas.
podDisruptionBudget:
  create: true

# Cluster-wide policies: pods may change only the selector and term of their leader Service, naming a Secret in a
# BinlogCluster requires permission to get it, and an empty table filter is refused.
# If false, enforce this yourself (docs/reference/security.md#kubernetes-permissions).
admissionPolicy:
  create: true

networkPolicy:
  # The peers, such as Prometheus, that may reach the operator's port 8081 in addition to the kubelet, as in `from` of a
  # NetworkPolicy. If empty, no NetworkPolicy is created and every pod may connect.
  from: []
  # In Istio's ambient mode: also admits those peers to its tunnel, port 15008, and the probes that it forwards.
  ambient: false

metrics:
  # A Service for /healthz, /readyz and /metrics of the operator, port 8081.
  service: true
  # A PodMonitor for the operator; needs the Prometheus operator. Each cluster gets a separate one for its nodes
  # (spec.monitoring of the BinlogCluster).
  podMonitor: false
  # A PrometheusRule with the operator's alerts.
  prometheusRule: false
  # Labels of both, by which your Prometheus finds them: {release: NAME} for a default kube-prometheus-stack. Each cluster
  # sets its own in spec.monitoring.labels.
  labels: {}

# The Grafana dashboard, as a ConfigMap that Grafana's sidecar loads. One dashboard shows all clusters.
dashboard:
  create: false
  # A namespace that the sidecar watches. Default: the release's.
  namespace: ""
  # The labels by which the sidecar finds it. Default: {grafana_dashboard: "1"}.
  labels: {}
  # For example, {grafana_folder: Databases}.
  annotations: {}

# Additional environment variables and arguments for the operator.
extraEnv: []
extraArgs: []

# An example cluster, which is deleted with the release. Create its Secrets yourself (docs/tasks/kubernetes-set-up-a-cluster.md).
exampleCluster:
  create: false
  name: orders
  # The spec of the BinlogCluster, as in `kubectl explain blc.spec`.
  spec:
    replicas: 3
    source:
      endpoints:
        - host: mysql-0.mysql
      # Keys: username, password, and for MySQL publicKey (its public_key.pem).
      credentialsSecretRef:
        name: orders-source
      # Applications then write to the Service orders-source, which `helm uninstall` deletes with the cluster.
      # failover: {mode: Automatic, candidates: [{host: mysql-1.mysql}], rejoin: Rewind,
      #            crashedAfter: 1s, hostDownAfter: 2.5s}
    access:
      # One key per user name, whose value is the password.
      usersSecretRef:
        name: orders-replicas
    storage:
      size: 50Gi
    # By default, everyone may reach the MySQL and admin ports. Name the replicas, the candidates and Prometheus:
    # networkPolicy: {mode: Restricted, from: [{podSelector: {matchLabels: {app: mysql}}}]}
