"""The files of a cluster, in a directory or a BinlogCluster, and their way to the nodes. Start at `files`."""
