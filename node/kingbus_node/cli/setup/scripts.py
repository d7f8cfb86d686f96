"""The shell scripts of ``kingbus setup``: one installs and starts the nodes, and one points the CLI at them."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kingbus_node.cli.setup.hosts import SharedSettings, read_shared
from kingbus_node.prepare.files import CONFIGURATION, TRIAL_DATA, write_private
from kingbus_node.util.addresses import Address

INSTALL_SCRIPT: Final = "install.sh"
_UPDATE_SCRIPT: Final = "update.sh"
"""Adds or reinstalls hosts. It has its own name, so that the script that bootstraps the cluster is kept."""
_ENVIRONMENT: Final = "env"

_CLIENT_ENV: Final = """\
export KINGBUS_ADMIN={nodes}
export KINGBUS_ADMIN_CA_FILE={directory}/{first}/peer/ca.crt
export KINGBUS_ADMIN_TOKEN_FILE={directory}/{first}/token
"""
_HEAD: Final = """\
#!/usr/bin/env bash
# Written by `kingbus setup`. Installs and starts the nodes on {hosts}. It can be run again.
set -e
. {environment}
"""
_INSTALL: Final = """\
set -e
id kingbus >/dev/null 2>&1 || useradd --system --home-dir /var/lib/kingbus --shell /usr/sbin/nologin kingbus
chown -R root:kingbus /etc/kingbus
chmod -R u=rwX,g=rX,o= /etc/kingbus
mv /etc/kingbus/kingbus.service /etc/systemd/system
systemctl daemon-reload
systemctl enable --now kingbus"""
_INSTALL_LOCAL: Final = """\
sudo mkdir -p /etc/kingbus
sudo cp -r {directory}/{first}/. /etc/kingbus
sudo sh -c '
{install}'
"""
_INSTALL_REMOTE: Final = """\
for host in {hosts}; do
{before}  ssh -n root@$host mkdir -p /etc/kingbus
  scp -r {directory}/$host/* root@$host:/etc/kingbus
  ssh -n root@$host '
{install}'
{after}done
"""
_WAIT_IF_RUNNING: Final = """\
  running=$(ssh -n root@$host systemctl is-active kingbus || true)
  if [ "$running" = active ]; then kingbus wait nodes; fi  # the others must keep the quorum
"""
_RESTART_IF_RUNNING: Final = """\
  if [ "$running" = active ]; then ssh -n root@$host systemctl restart kingbus; fi
"""
# Unlike systemctl, `&` returns before the node listens.
_WAIT_STARTED: Final = """\
for node in {started}; do
for try in $(seq 60); do kingbus status --admin $node >/dev/null 2>&1 && break; sleep 1; done
done
"""
# A cluster is degraded until its new nodes have caught up. The wait is bounded, because it may have other problems.
_WAIT_HEALTHY: Final = "for try in $(seq 30); do kingbus status --check >/dev/null && break; sleep 1; done\n"
# With failover it stays degraded until its candidates replicate.
_WAIT_CONNECTED: Final = "kingbus wait nodes\nkingbus wait source --timeout 1m\n"


class Scripts:
    """The commands that start `hosts`, in a cluster that has the `known` hosts. Methods raise OSError."""

    def __init__(self, directory: Path, known: Sequence[str], hosts: Sequence[str], shared: SharedSettings) -> None:
        self._directory, self._hosts = directory, hosts
        self._script = directory / (_UPDATE_SCRIPT if known else INSTALL_SCRIPT)
        urls = {host: f"https://{Address(host, read_shared(directory / host).admin_port)}" for host in (*known, *hosts)}
        self._values = {
            "hosts": " ".join(hosts),
            "first": (known or hosts)[0],
            "directory": shlex.quote(str(directory.absolute())),
            "environment": shlex.quote(str(directory.absolute() / _ENVIRONMENT)),
            "install": _INSTALL,
            "before": _WAIT_IF_RUNNING if hosts[0] in known else "",
            "after": _RESTART_IF_RUNNING if hosts[0] in known else "",
            "nodes": ",".join(urls.values()),
            "started": " ".join(urls[host] for host in hosts),
        }
        added = hosts if known else hosts[1:]  # the first host of a new cluster is its first member
        joining = [str(Address(host, shared.raft_port)) for host in added if host not in known]
        self._ending = "" if known else f"kingbus leader show >/dev/null 2>&1 || kingbus init --voters {len(hosts)}\n"
        self._ending += f"kingbus members add {' '.join(joining)}\n" if joining else ""
        self._ending += (
            _WAIT_HEALTHY if shared.source.failover.mode == "off" else _WAIT_CONNECTED
        ) + "kingbus status\n"

    def write(self, *, on_this_machine: bool) -> str:
        """Write the scripts, and return the commands that run them."""
        script, environment = self._script, self._directory / _ENVIRONMENT
        install = (_HEAD + (_INSTALL_LOCAL if on_this_machine else _INSTALL_REMOTE)).format(**self._values)
        write_private(environment, _CLIENT_ENV.format(**self._values).encode())
        write_private(script, (install + self._ending).encode(), 0o700)
        return f"{shlex.quote(str(script.absolute()))}\n. {self._values['environment']}"

    def trial(self) -> str:
        """Return the commands that run all nodes as jobs of the user's shell."""
        # A node would resolve a relative path against its configuration file.
        homes = (shlex.quote(str(self._directory.absolute() / host)) for host in self._hosts)
        start = "".join(
            f"KINGBUS_NODE__DATA_DIR={home}/{TRIAL_DATA} kingbus node --config {home}/{CONFIGURATION} &\n"
            for home in homes
        )
        return start + (". {environment}\n" + _WAIT_STARTED).format(**self._values) + self._ending
