"""Builds the hosts' root file system: a cached Debian, and a layer with this checkout's Kingbus."""

import hashlib
import shutil
import sys
from pathlib import Path

from support.commands import run
from support.paths import ROOT
from support.testbeds.long_runs import Report
from support.tools import conda_python

from kingbus_node.demo.servers.packages import MIRROR_VARIABLE, system_mirrors
from kingbus_node.demo.servers.releases import cache_directory, locked

_SUITE = "bookworm"
_PACKAGES = "systemd-sysv,dbus,iproute2,procps,openssh-server,ca-certificates,haproxy,curl"
_REQUIREMENTS = ROOT / "requirements/node.txt"
_PIP = (sys.executable, "-m", "pip", "--quiet")
_SHELL = ("env", "-i", "PATH=/usr/local/bin:/usr/bin:/usr/sbin", "sh", "-ec")

# MariaDB is only downloaded. A host installs it later, so that the package's scripts meet a running systemd.
_CUSTOMISE = """
apt-get clean
apt-get update
apt-get install --yes --download-only --no-install-recommends mariadb-server
echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/unsafe-io
systemctl disable haproxy apt-daily.timer apt-daily-upgrade.timer fstrim.timer e2scrub_all.timer
python3 -m venv /opt/kingbus
/opt/kingbus/bin/pip install --no-index /wheels/*.whl
rm -rf /wheels /etc/resolv.conf /var/lib/dbus/machine-id
sed -i '/^hosts:/s/ dns//' /etc/nsswitch.conf
"""
_INSTALL = """
/opt/kingbus/bin/pip install --no-index "$(echo /kingbus-*.whl)[node]"
ln -sf /opt/kingbus/bin/kingbus /usr/local/bin
mkdir -p /root/.ssh
cd /root/.ssh
ssh-keygen -t ed25519 -N '' -f id_ed25519
cp id_ed25519.pub authorized_keys
sed 's/^/* /' /etc/ssh/ssh_host_ed25519_key.pub > known_hosts
"""


def debian_image(log: Report) -> Path:
    """Return a Debian with the node's locked dependencies. Build it unless the cache has it."""
    parts = (_SUITE, conda_python.VERSION, _PACKAGES, _CUSTOMISE, _REQUIREMENTS.read_text())
    recipe = hashlib.sha256("".join(parts).encode()).hexdigest()
    image = cache_directory().with_name("hosts") / recipe[:12]
    with locked(image.with_suffix(".lock")):
        if not image.exists():
            log(f"building {image}, which takes some minutes")
            unfinished = image.with_suffix(".new")
            _bootstrap(unfinished)
            _customise(unfinished)
            unfinished.rename(image)
    return image


def _bootstrap(root: Path) -> None:
    mirrors = system_mirrors()
    if not mirrors:
        sys.exit(f"The apt configuration has no Debian mirror. Put one's address in {MIRROR_VARIABLE}.")
    run("rm", "-rf", "--one-file-system", root)
    # With a mount namespace of its own, an interrupted debootstrap leaves nothing mounted in the cache.
    debootstrap = ("unshare", "--mount", "debootstrap", "--variant=minbase", f"--include={_PACKAGES}")
    run(*debootstrap, _SUITE, root, mirrors[0].uri, timeout=None)


def _customise(root: Path) -> None:
    conda_python.add_to_image(root)
    wheels = ("--python-version", conda_python.VERSION, "--only-binary", ":all:", "--dest", root / "wheels")
    run(*_PIP, "download", *wheels, "--require-hashes", "-r", _REQUIREMENTS, timeout=None)
    run("chroot", root, *_SHELL, _CUSTOMISE, timeout=None)


def kingbus_layer(image: Path, directory: Path) -> Path:
    """Install the working tree as the README says, and return the files that this adds to `image`."""
    tree, layer, work, root = (directory / name for name in ("tree", "layer", "work", "root"))
    for path in (tree, layer, work, root):
        path.mkdir(parents=True)
    # The build writes beside its sources, so two runs need two copies.
    for name in ("node", "operator"):
        shutil.copytree(ROOT / name, tree / name, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, tree)
    run(*_PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", layer, tree)
    run("mount", "-t", "overlay", "-o", f"lowerdir={image},upperdir={layer},workdir={work}", "overlay", root)
    try:
        run("chroot", root, *_SHELL, _INSTALL)
    finally:
        run("umount", root)
    return layer
