# The chart's values and their defaults. values.schema.json rejects any other key.
# NAME stands for the name of the Helm release. See docs/tasks/kubernetes-run-mysql.md.

# The number of MySQL servers: one source, and candidates that can replace it and that take the reads.
replicas: 2

# The official image of MySQL 8.4, or one with the same entrypoint and user.
image:
  repository: mysql
  tag: "8.4"
  pullPolicy: IfNotPresent
  # Names of Secrets, for all pods of this chart and for the Kingbus nodes.
  pullSecrets: []

# The volume of each server, of which a tenth is for binlogs. Kubernetes does not let an upgrade change these values.
storage:
  size: 20Gi
  # Also for the volumes of a new release's Kingbus nodes. Default: the cluster's default class.
  storageClassName: ""

# The buffer pool gets three quarters of the memory request less 512Mi, unless myCnf sets innodb_buffer_pool_size.
resources:
  requests: {cpu: 500m, memory: 2Gi}

# Lines for the section [mysqld]. The settings that Kingbus needs are refused. A change restarts the replicas first and
# the source last. For example:
#   myCnf: |
#     max_connections = 500
myCnf: ""

# The settings and objects in which a server may differ from the source and still replace it, by the names that the
# status gives them. A line that you change in myCnf needs no entry here.
acceptDifferences: []

# How often the rows of each candidate are compared with the source's, such as 24h. Default: 7d.
compareEvery: ""

# The priority and manualOnly of servers, by the number of their pod. For example:
#   "1": {priority: 10}
#   "2": {manualOnly: true}
promotion: {}

# Required: no two servers share a host, and no two Kingbus nodes do. That needs three hosts, or more for more servers.
# Preferred: they may, if no other host has room. With either value, they prefer different zones.
# A change restarts the servers.
spread: Required

# These three apply to the servers and to the Kingbus nodes, because commits depend on both. If an upgrade changes
# nodeSelector, the Kingbus nodes only prefer the new hosts, because their volumes may be tied to others.
nodeSelector: {}
tolerations: []
priorityClassName: ""

# For the servers' pods, in the form that Kubernetes gives these fields.
podAnnotations: {}
podLabels: {}
# Added to the rule of spread.
affinity: {}
# Replaces the preference for different zones.
topologySpreadConstraints: []
sidecars: []
initContainers: []
extraVolumes: []
# For the container mysql.
extraVolumeMounts: []
extraEnvVars: []

# For this chart's pods. Merged over defaults that meet the restricted Pod Security Standard, with user and group 999.
podSecurityContext: {}
containerSecurityContext: {}

global:
  compatibility:
    openshift:
      # Leave the user and the groups to OpenShift. auto: if the cluster is OpenShift. force: always. disabled: never.
      adaptSecurityContext: auto

# Moves a running database in, or follows one in another region. A new release copies that source, and only reads it
# until it takes over. Its accounts keep their passwords. These values can be removed after the takeover.
standby:
  host: ""
  port: 3306
  # An account there with the privileges to replicate and to dump, and a Secret with its password in the key password.
  username: ""
  existingSecret: ""
  # A Secret with the source's CA in the key ca.crt.
  caSecret: ""
  # VerifyIdentity, or VerifyCA for a certificate with another name. Required, Preferred and Disabled need no CA, and
  # send the password to any server at that address.
  tlsMode: VerifyIdentity
  # Take over as soon as the source is read-only. Setting it back undoes nothing.
  takeOver: false
  # The server to copy, if host is another Kingbus cluster. caSecret must have its CA too. For example:
  #   {host: orders-source.example.com, port: 3306, username: root, existingSecret: other-root}
  copyFrom: {}

# A database, and an account with all privileges on it. An empty database creates neither.
application:
  database: app
  user: app

# Further databases. For example:
#   - {name: reports, characterSet: utf8mb4, collate: utf8mb4_bin}
databases: []

# Further accounts. Each has its password under the key password of existingSecret, or else of the generated Secret
# NAME-user-ACCOUNT, with - for _. Removing an entry drops nothing and revokes nothing. For example:
#   - name: reporter
#     grants:
#       - {database: app, privileges: [SELECT, SHOW VIEW]}
#       - {database: reports, privileges: [ALL]}
users: []

# SQL that runs once, as root, in application.database. The keys are file names that end in .sql. The scripts of all
# three values run in the order of their names. For example:
#   01-schema.sql: |
#     CREATE TABLE orders (id BIGINT PRIMARY KEY);
initdbScripts: {}
# The name of a ConfigMap, and that of a Secret, with further scripts. These may also end in .sql.gz.
initdbScriptsConfigMap: ""
initdbScriptsSecret: ""

# The Prometheus exporter beside each server, on port 9104. It reports mysql_up 0 while its server is fenced.
metrics:
  enabled: false
  # An image with sh and mysqld_exporter 0.15 or newer.
  image:
    repository: prom/mysqld-exporter
    tag: v0.17.2
    pullPolicy: IfNotPresent
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # For example: [--collect.info_schema.processlist]
  extraArgs: []
  # This needs the Prometheus operator.
  podMonitor:
    enabled: false
    labels: {}
    # Default: that of Prometheus.
    interval: ""

# A NetworkPolicy for connections to the servers. It always admits the pods of this release and of its Kingbus cluster,
# and everyone to the exporter's port.
networkPolicy:
  enabled: false
  # true: everyone may connect to MySQL. false: only pods of this namespace with the label NAME-mysql-client: "true".
  allowExternal: true
  # Further ingress rules, such as for another namespace, or for the port of a sidecar.
  extraIngress: []

# The names of your own Secrets. For each empty one, the first installation generates the Secret that its comment names.
secrets:
  # The key password: that of root. NAME-mysql-root
  root: ""
  # The key password: that of the application's account. NAME-app
  application: ""
  # The key password: that of the account kingbus, with which the nodes replicate. NAME-source
  source: ""
  # The key password: that of the account kingbus_admin, with which they fence and promote. NAME-source-admin
  sourceAdmin: ""
  # The key repl: the password with which the servers replicate from the nodes. NAME-replicas
  replicas: ""
  # The key password: that of the exporter's account mysqld_exporter. NAME-mysql-metrics
  metrics: ""
  # The keys ca.crt, tls.crt and tls.key. The certificate must be valid for NAME-source, and for each server's name,
  # such as NAME-mysql-0.NAME-mysql. NAME-mysql-tls
  tls: ""

# Further names for the generated certificate, such as that of a load balancer.
dnsNames: []

# spec.services of the BinlogCluster: the type, annotations, labels and load balancer fields of each Service.
services:
  # NAME-source, for writes
  source: {}
  # NAME-read, for reads
  read: {}
  # NAME and NAME-replicas, for CDC tools and further replicas
  leader: {}
  replicas: {}

# spec.archive of the BinlogCluster. Backups log in as root, unless they have a credentialsSecretRef. For example:
#   url: s3://binlogs/orders
#   credentialsSecretRef: {name: orders-archive}
#   backups: {schedule: "0 3 * * *", keep: 7}
archive: {}

kingbus:
  # The image of the Job that generates the Secrets. Use that of the operator.
  image:
    repository: kingbus
    # Default: the chart's appVersion.
    tag: ""
    pullPolicy: IfNotPresent
  # Merged into the spec of the BinlogCluster: docs/reference/crd.md
  spec:
    storage: {size: 20Gi}
