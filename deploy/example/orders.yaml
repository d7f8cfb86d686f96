apiVersion: kingbus.io/v1alpha1
kind: BinlogCluster
metadata: {name: orders}
spec:
  source:
    endpoints: [{host: mysql-0.mysql, port: 3306}]
    credentialsSecretRef: {name: orders-source}
    # Only for trying: any server at these addresses gets the passwords, because the servers' keys do not exist yet.
    # `kubectl kingbus source prepare` records the keys instead.
    getPublicKey: true
    failover:
      mode: Automatic
      rejoin: Rewind
      candidates: [{host: mysql-1.mysql, port: 3306}]
      adminSecretRef: {name: orders-source-admin}
  access: {usersSecretRef: {name: orders-replicas}, users: [{name: repl}]}
  storage: {size: 2Gi, reclaim: Delete}  # Only for trying: the binlogs are deleted with the cluster.
