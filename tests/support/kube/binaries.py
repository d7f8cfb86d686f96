"""The Kubernetes programs that tests run: Kubernetes itself from conda-forge, etcd from Debian.

``KUBEBUILDER_ASSETS`` may name a folder of envtest binaries to use instead.
"""

import os
from dataclasses import dataclass
from pathlib import Path

from support.tools import from_conda, unpacked

KUBERNETES = "1.34.3"

APISERVER_OPTIONS = (
    # The tests use admission policies that change objects. They are beta in this release, and off by default.
    "--feature-gates=MutatingAdmissionPolicy=true",
    "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
)


@dataclass(frozen=True, slots=True)
class Binaries:
    """The paths of a control plane's programs."""

    apiserver: Path
    etcd: Path


def kubernetes() -> Path:
    """Return the folder with kube-apiserver, kubelet, kubectl and the rest. Raises ToolMissing."""
    return from_conda("kubernetes-server", KUBERNETES, "kubernetes-node", "kubernetes-client")


def etcd() -> Path:
    """Return the path of etcd. Raises ToolMissing."""
    return unpacked("etcd", (), ("etcd-server",)) / "usr/bin/etcd"


def ensure() -> Binaries:
    """Return kube-apiserver and etcd, fetching them on first use. Raises ToolMissing."""
    if assets := os.environ.get("KUBEBUILDER_ASSETS"):
        return Binaries(Path(assets) / "kube-apiserver", Path(assets) / "etcd")
    return Binaries(kubernetes() / "kube-apiserver", etcd())
