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

# The volume of each server. Kubernetes does not let an upgrade change these values.
storage:
  size: 20Gi
  # Default: the cluster's default class.
  storageClassName: ""

resources:
  requests: {cpu: 500m, memory: 2Gi}

# Lines for the section [mysqld]. A change restarts the servers one at a time, and the source hands over first.
myCnf: |
  innodb_buffer_pool_size = 1G

# The priority and manualOnly of servers, by the number of their pod. For example:
#   "1": {priority: 10}
#   "2": {manualOnly: true}
promotion: {}

# Required: no two servers share a host, and no two Kingbus nodes do. That needs three hosts, or more for more servers.
# Preferred: they may, if no other host has room. With either value, they prefer different zones.
# A change restarts the servers.
spread: Required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# A database, and an account with all privileges on it. An empty database creates neither.
application:
  database: app
  user: app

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
