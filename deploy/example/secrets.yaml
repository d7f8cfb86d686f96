# Only for trying: everyone knows these passwords.
apiVersion: v1
kind: Secret
metadata: {name: mysql}
stringData: {root: example-root, app: example-app}
---
apiVersion: v1
kind: Secret
metadata: {name: orders-source}
stringData: {username: kingbus, password: example-source}
---
apiVersion: v1
kind: Secret
metadata: {name: orders-source-admin}
stringData: {username: kingbus_admin, password: example-admin}
---
apiVersion: v1
kind: Secret
metadata: {name: orders-replicas}
stringData: {repl: example-repl}
