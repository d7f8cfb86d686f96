"""The Kubernetes operator of Kingbus, which reconciles each ``BinlogCluster`` with its spec.

The packages, from the inside out:

`api`       the model of a BinlogCluster (`api.types`), from which the CustomResourceDefinition is generated
`build`     the Kubernetes objects of a cluster, with one pure builder per kind
`planning`  the decisions (`planning.plan`) and their report (`planning.status`); pure: no network and no clock
`kube`      small clients of the Kubernetes API and of the nodes' admin API
`shell`     observe, plan, act and report, with a work queue and leader election; it makes no decisions
`main`      the command ``kingbus-operator``

Tests: ``tests/unit/operator/``, ``tests/operator/``, ``tests/e2e/``.
"""
