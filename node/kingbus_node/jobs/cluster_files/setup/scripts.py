"""The shell scripts of ``kingbus setup``: one installs and starts the nodes, and one points the CLI at them."""

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kingbus_node.cluster.transport.certificates import CA_CERTIFICATE
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles, write_private
from kingbus_node.jobs.cluster_files.setup.hosts import SharedSettings
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import exists, is_file

INSTALL_SCRIPT: Final = "install.sh"
_UPDATE_SCRIPT: Final = "update.sh"
"""Adds or reinstalls hosts. It has its own name, so that the script that bootstraps the cluster is kept."""
_ENVIRONMENT: Final = "env"

_HEAD: Final = """\
#!/usr/bin/env bash
# Written by `kingbus setup`. Installs and starts the nodes on {hosts}. It can be run again.
set -e
. {environment}
"""
_APPLY: Final = 'kingbus config apply --to {directory} --keep-layout --start {hosts}{options} "$@"\n'
_OVERWRITE: Final = " --overwrite"
"""For reinstalling hosts. People's scripts copy files to hosts themselves, and expect `update.sh` to replace them."""
# Unlike systemctl, `&` returns before the node listens.
_WAIT_STARTED: Final = """\
for node in {started}; do
for try in $(seq 60); do kingbus status --admin $node >/dev/null 2>&1 && break; sleep 1; done
done
"""
# A cluster is degraded until its new nodes have caught up. The wait is bounded, because it may have other problems.
_WAIT_HEALTHY: Final = "for try in $(seq 30); do kingbus status --check >/dev/null && break; sleep 1; done\n"
# With failover it stays degraded until its candidates replicate. A cluster that continues an archive has no source yet.
_WAIT_CONNECTED: Final = """\
kingbus wait nodes
kingbus archive status -o json | grep -q '"awaits_source": true' || kingbus wait source --timeout 1m
"""


def write_environment(files: ClusterFiles) -> None:
    """Write the file that points the CLI at the nodes, and keep the lines that people have added to it."""
    top = files.directory.absolute()
    first = files.hosts[0]
    ca = top / first / layout.PEER / CA_CERTIFICATE
    common = top / layout.CERTIFICATES / CA_CERTIFICATE
    # Prefer the cluster's own copy of the CA, unless the host's certificates come from another CA.
    if is_file(ca) and is_file(common) and ca.read_bytes() == common.read_bytes():
        ca = common  # it stays when that host is removed
    variables = {
        "KINGBUS_ADMIN": ",".join(_url(files, host) for host in files.hosts),
        "KINGBUS_ADMIN_CA_FILE": ca,
        "KINGBUS_ADMIN_TOKEN_FILE": files.file_of(
            first, files.config_of(first).admin.token_file or Path("token")
        ).absolute(),
        "KINGBUS_CLUSTER_DIR": top,
    }
    path = top / _ENVIRONMENT
    old = path.read_text(encoding="utf-8").splitlines() if exists(path) else []
    lines = [f"export {name}={shlex.quote(str(value))}" for name, value in variables.items()]
    lines += (line for line in old if line.removeprefix("export ").partition("=")[0] not in variables)
    if lines != old:
        write_private(path, "".join(f"{line}\n" for line in lines).encode())


def _url(files: ClusterFiles, host: str) -> str:
    admin = files.config_of(host).admin
    return f"{'http' if admin.tls.cert is None else 'https'}://{Address(host, admin.listen.port)}"


def _install_hooks(shared: SharedSettings) -> str:
    """Return the command that gives the database hosts the shutdown hook. It says what to do for the others."""
    if shared.source.failover.mode == "off":
        return ""
    return f"kingbus source install-hook {shlex.join(map(str, shared.source.servers))} || true\n"


def _ending(files: ClusterFiles, known: Sequence[str], hosts: Sequence[str], shared: SharedSettings) -> str:
    """Return the commands that follow the start of the nodes: form the cluster or join it, wait, and show status."""
    text = ""
    if known:  # the cluster has hosts already, and these are added or reinstalled
        joining = [host for host in hosts if host not in known]
    else:
        joining = list(hosts[1:])  # the first host of a new cluster is its first member
        everyone = ",".join(_url(files, host) for host in hosts)  # in the given order, unlike the environment's
        init = f"kingbus init --voters {len(hosts)} --continue-archive --admin {shlex.quote(everyone)}"
        text += f"kingbus leader show >/dev/null 2>&1 || {init}\n"
    if joining:  # none for a cluster of one host, or for hosts that are only reinstalled
        addresses = [str(Address(host, shared.raft_port)) for host in joining]
        text += f"kingbus members add {shlex.join(addresses)}\n"
    text += _WAIT_HEALTHY if shared.source.failover.mode == "off" else _WAIT_CONNECTED
    return text + "kingbus status\n"


class Scripts:
    """The commands that start `hosts`, in a cluster that has the `known` hosts. Methods raise OSError."""

    def __init__(self, files: ClusterFiles, known: Sequence[str], hosts: Sequence[str], shared: SharedSettings) -> None:
        self._files = files
        self._directory = files.directory
        self._hosts = hosts
        self.environment = files.directory.absolute() / _ENVIRONMENT
        self.script = files.directory / (_UPDATE_SCRIPT if known else INSTALL_SCRIPT)
        self._values = {
            "hosts": shlex.join(hosts),
            "directory": shlex.quote(str(files.directory.absolute())),
            "environment": shlex.quote(str(self.environment)),
            # The hosts are either all new or all known.
            "options": _OVERWRITE if hosts[0] in known else "",
            "started": shlex.join(_url(files, host) for host in hosts),
        }
        self._ending = _ending(files, known, hosts, shared)
        self._hooks = "" if known else _install_hooks(shared)

    def write(self) -> None:
        """Write the file that points the CLI at the nodes, and the script that installs and starts them."""
        write_environment(self._files)
        text = (_HEAD + _APPLY).format(**self._values) + self._hooks + self._ending
        write_private(self.script, text.encode(), 0o700)

    def trial(self) -> str:
        """Return the commands that run all nodes as jobs of the user's shell."""
        # A node would resolve a relative path against its configuration file.
        homes = (shlex.quote(str(self._directory.absolute() / host)) for host in self._hosts)
        start = "".join(
            f"KINGBUS_NODE__DATA_DIR={home}/{layout.TRIAL_DATA} kingbus node --config {home}/{CONFIGURATION} &\n"
            for home in homes
        )
        return start + (". {environment}\n" + _WAIT_STARTED).format(**self._values) + self._ending
