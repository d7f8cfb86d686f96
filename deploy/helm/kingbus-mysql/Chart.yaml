apiVersion: v2
name: kingbus-mysql
description: MySQL with automatic failover that loses no commit. It needs the operator of the chart kingbus.
type: application
kubeVersion: ">=1.30.0-0"
version: 0.7.0
# The Kingbus version, which is also the tag of kingbus.image.
appVersion: 0.7.0
keywords: [mysql, database, failover, replication]
annotations:
  artifacthub.io/license: Apache-2.0
