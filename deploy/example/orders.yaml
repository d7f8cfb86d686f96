apiVersion: kingbus.io/v1alpha1
kind: BinlogCluster
metadata: {name: orders}
spec:
  source:
    endpoints: [{host: mysql-0.mysql, port: 3306}]
    credentialsSecretRef: {name: orders-source}
    # Only for trying: any server at these addresses gets the passwords, because the servers' keys do not exist yet.
    # A real cluster verifies their certificates instead: docs/tasks/kubernetes-fill-servers.md
    getPublicKey: true
    failover:
      mode: Automatic
      crashedAfter: 1s  # a source that hangs or is shut down gets the default of `after`, 10s
      hostDownAfter: 2.5s
      rejoin: Rewind
      candidates: [{host: mysql-1.mysql, port: 3306}]
      adminSecretRef: {name: orders-source-admin}
      autoFill:  # makes each empty server a replica: mysql-1 at the start, and any server that loses its volume
        credentialsSecretRef: {name: mysql, username: root, passwordKey: root}
        toolImage: mysql:8.4
  bootstrap: {continueArchive: true}  # after the loss of the namespace, do not open an empty database beside the archive
  access: {usersSecretRef: {name: orders-replicas}, users: [{name: repl}]}
  storage: {size: 2Gi, reclaim: Delete}  # Only for trying: the binlogs are deleted with the cluster.
