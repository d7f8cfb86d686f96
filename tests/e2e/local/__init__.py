"""A two-node Kubernetes cluster on one Linux machine, without Docker or a registry (root only).

Each node is a set of mount, network and PID namespaces that runs containerd, kubelet and kube-proxy. The first also
runs the control plane. A node's mounts, addresses, sysctls and processes disappear with its init process, so only its
cgroups and its directory need cleaning up.
"""
