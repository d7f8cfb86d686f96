"""The model of a ``BinlogCluster``'s spec and status, and the CustomResourceDefinition generated from it."""

GROUP = "kingbus.io"
VERSION = "v1alpha1"
KIND = "BinlogCluster"
PLURAL = "binlogclusters"
API_VERSION = f"{GROUP}/{VERSION}"
