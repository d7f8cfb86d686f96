apiVersion: v2
name: kingbus
description: The operator of Kingbus, a distributed binlog server for MySQL and MariaDB
type: application
kubeVersion: ">=1.30.0-0"
version: 0.7.0
# The Kingbus version, which is also the image tag.
appVersion: 0.7.0
keywords: [mysql, mariadb, binlog, replication, operator]
annotations:
  artifacthub.io/license: Apache-2.0
