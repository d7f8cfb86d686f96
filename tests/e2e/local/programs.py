"""Collects the programs of a local cluster in one cached folder.

Kubernetes and etcd are those of `support.kube.binaries`. containerd, the CNI plugins, runc and nft come from Debian.
CoreDNS and the pause container are built with Go, because no package has a suitable version.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from support.kube.binaries import KUBERNETES, etcd, kubernetes
from support.tools import ToolMissing, cache_directory, golang

from kingbus_node.demo.servers.packages import PackageError, unpack
from kingbus_node.demo.servers.releases import locked

KUBERNETES_PROGRAMS = (
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kube-proxy",
    "kubectl",
)

COREDNS = "1.14.7"

_SID = ("containerd", "containernetworking-plugins")
_SID_PROGRAMS = ("usr/bin/containerd", "usr/bin/containerd-shim-runc-v2", "usr/bin/ctr")
_CNI_PLUGINS = ("bridge", "host-local", "loopback")

_BOOKWORM_RUNC = "runc"
"""Newer ones need a newer C library than Debian 12 has. It needs libseccomp, which apt needs too."""

_CLUSTER = f"cluster-{KUBERNETES}-{COREDNS}-1"
"""The name of the cached directory. Increase the last number when its contents change."""

_PAUSE = """// The process that holds a pod's namespaces: reaps what is left to it, and ends when it is told to.
package main

import (
	"os"
	"os/signal"
	"syscall"
)

func main() {
	told := make(chan os.Signal, 16)
	signal.Notify(told, syscall.SIGINT, syscall.SIGTERM, syscall.SIGCHLD)
	for one := range told {
		if one != syscall.SIGCHLD {
			os.Exit(0)
		}
		for {
			if pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); pid <= 0 || err != nil {
				break
			}
		}
	}
}
"""

_COREDNS_PLUGINS = ("bind", "errors", "ready", "cache", "loadbalance", "kubernetes")
"""The plugins that the Corefile uses, in execution order. A full CoreDNS, with three cloud SDKs, builds slowly."""


def ensure() -> Path:
    """Return the folder, filling it on first use. Raises ToolMissing.

    The CNI plugins are in its subfolder `cni`.
    """
    cache = cache_directory()
    directory = cache / _CLUSTER
    with locked(cache / "cluster.lock"):
        if directory.is_dir():
            return directory
        new = directory.with_name(f"{directory.name}.new")
        shutil.rmtree(new, ignore_errors=True)
        (new / "cni").mkdir(parents=True)
        _build_coredns(cache, new)
        _build_pause(new)
        _unpack_node(cache, new)
        for program in (etcd(), *(kubernetes() / name for name in KUBERNETES_PROGRAMS)):
            (new / program.name).hardlink_to(program)
        new.rename(directory)
    return directory


def _unpack_node(cache: Path, directory: Path) -> None:
    """Unpack the container runtime, and nft (which kube-proxy runs) with its libraries."""
    root = cache / "packages.new"
    try:
        unpack("sid", (), _SID, root, _log)
        for program in _SID_PROGRAMS:
            (root / program).replace(directory / Path(program).name)
        for plugin in _CNI_PLUGINS:
            (root / "usr/lib/cni" / plugin).replace(directory / "cni" / plugin)
        unpack("bookworm", ("nftables",), (_BOOKWORM_RUNC,), root, _log)
    except PackageError as error:
        raise ToolMissing(f"no containerd, CNI plugins, runc or nft: {error}") from error
    (root / "usr/sbin/runc").replace(directory / "runc")
    root.rename(directory / "nftables")
    machine = f"{os.uname().machine}-linux-gnu"
    libraries = " ".join(f"$own/{prefix}/{machine}" for prefix in ("lib", "usr/lib")).replace(" ", ":")
    (directory / "nft").write_text(
        f'#!/bin/sh\nown=$(dirname "$(readlink -f "$0")")/nftables\n'
        f'exec "$own"/lib*/ld-linux*.so.? --library-path "{libraries}" "$own/usr/sbin/nft" "$@"\n'
    )
    (directory / "nft").chmod(0o755)


def _build_coredns(cache: Path, directory: Path) -> None:
    module = cache / f"coredns-{COREDNS}"
    module.mkdir(exist_ok=True)
    # Without a version of Go, it would fetch the go.mod of every release in the whole graph: many thousands.
    (module / "go.mod").write_text(f"module dns\ngo 1.27.0\nrequire github.com/coredns/coredns v{COREDNS}\n")
    imports = "".join(f'\t_ "github.com/coredns/coredns/plugin/{name}"\n' for name in _COREDNS_PLUGINS)
    directives = "".join(f'"{name}", ' for name in _COREDNS_PLUGINS)
    (module / "main.go").write_text(
        "package main\n\nimport (\n"
        '\t"github.com/coredns/coredns/core/dnsserver"\n\t"github.com/coredns/coredns/coremain"\n'
        f"{imports})\n\n"
        f"func main() {{\n\tdnsserver.Directives = []string{{{directives}}}\n\tcoremain.Run()\n}}\n"
    )
    _log("building coredns; this takes a minute or two, once")
    _build(module, directory / "coredns")


def _build_pause(directory: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        module = Path(name)
        (module / "go.mod").write_text("module pause\n")
        (module / "main.go").write_text(_PAUSE)
        _build(module, directory / "pause")


def _build(module: Path, target: Path) -> None:
    _go(module, "build", "-trimpath", "-ldflags", "-s -w", "-o", str(target), ".")


def _go(module: Path, *arguments: str) -> None:
    environment = {**os.environ, "CGO_ENABLED": "0", "GOFLAGS": "-buildvcs=false -mod=mod", "GOWORK": "off"}
    command = [golang.ensure(), *arguments]
    result = subprocess.run(command, cwd=module, env=environment, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise ToolMissing(
            f"`go {' '.join(arguments)}` exited with {result.returncode}: {result.stderr.strip()[-3000:]}"
        )


def _log(text: str) -> None:
    print(text, flush=True)
