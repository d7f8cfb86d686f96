"""Build and run the container image from the project's Dockerfile, even without Docker or a registry.

`make image` (`python -m scripts.release.image`, with `tests` on the path) uses Docker if its daemon responds. Otherwise
it needs root on Debian. It unpacks buildah and debootstrap from Debian's packages into the cache, and replaces
python:3.15-slim-trixie with a base image of Debian and conda-forge's Python. Nothing outside the cache changes:
buildah's libraries are overlaid on /usr/lib in a private mount namespace.

The build reads the machine's certificates and pip.conf, so that package mirrors work. Neither is part of the image.
"""

import argparse
import json
import os
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path

from support.paths import ROOT
from support.tools import ToolMissing, cache_directory, conda_python

from kingbus_node.demo.servers.packages import PackageError, system_mirrors, unpack
from kingbus_node.demo.servers.releases import locked

VERSION = str(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"])
NAME = f"localhost/kingbus:{VERSION}"
USER = 10001

EPOCH = 315532800
"""The timestamp of every file, as in the Dockerfile, which makes builds reproducible."""

_TOOLS_SUITE, _BASE_SUITE = "bookworm", "trixie"
_PACKAGES = (
    "debootstrap", "buildah", "golang-github-containers-common", "golang-github-containers-image",
    "libgpgme11", "libassuan0", "libdevmapper1.02.1", "libseccomp2",
)  # fmt: skip
_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
_CERTIFICATES = Path("/etc/ssl/certs/ca-certificates.crt")
_LIBRARIES = f"/usr/lib/{os.uname().machine}-linux-gnu"


def docker_available() -> bool:
    """Return whether a Docker daemon responds."""
    if shutil.which("docker") is None:
        return False
    return subprocess.run(["docker", "info"], capture_output=True, check=False).returncode == 0


class Buildah:
    """Debian's buildah with its own storage. Needs root."""

    def __init__(self) -> None:
        """Download the tools if they are missing. Raise `ToolMissing` if that is impossible."""
        if os.geteuid() != 0:
            raise ToolMissing(
                "buildah takes root: run this as root (for `make image` a Docker that answers does as well)"
            )
        self._tools = cache_directory() / f"buildah-{_TOOLS_SUITE}"
        self._storage = cache_directory() / "images"
        with locked(self._tools.with_suffix(".lock")):
            if not self._tools.is_dir():
                partial = self._tools.with_suffix(".new")
                try:
                    unpack(_TOOLS_SUITE, (), _PACKAGES, partial, _log)
                except PackageError as error:
                    raise ToolMissing(f"neither Docker nor Debian's buildah can be had: {error}") from error
                partial.rename(self._tools)

    def command(self, *arguments: str) -> list[str]:
        """Return a command line that runs buildah in its own mount namespace."""
        overlay = f'mount -t overlay overlay -o lowerdir="$0{_LIBRARIES}:{_LIBRARIES}" {_LIBRARIES} && exec "$@"'
        return ["unshare", "--mount", "sh", "-c", overlay, str(self._tools), *self._program(), *arguments]

    def _program(self) -> list[str]:
        program = [str(self._tools / "usr/bin/buildah"), "--root", str(self._storage / "root")]
        program += ["--runroot", str(self._storage / "run"), "--storage-driver", "overlay"]
        return [*program, "--registries-conf", str(self._tools / "etc/containers/registries.conf")]

    def run(self, *arguments: str) -> str:
        """Run buildah and return its output. Its errors go to stderr, and raise CalledProcessError."""
        done = subprocess.run(
            self.command(*arguments), check=True, stdout=subprocess.PIPE, text=True, env=self._environment()
        )
        return done.stdout.strip()

    def policy(self) -> list[str]:
        """Return the signature policy option, which commands that read or write images need."""
        return ["--signature-policy", str(self._tools / "etc/containers/policy.json")]

    def has(self, name: str) -> bool:
        """Return whether an image is in the storage."""
        return any(name in (image.get("names") or []) for image in json.loads(self.run("images", "--json") or "[]"))

    def base(self) -> str:
        """Return the name of the base image, a minimal Debian with Python. Build it if it is missing."""
        name = f"localhost/kingbus-base:{_BASE_SUITE}-python-{conda_python.VERSION}"
        with locked(self._storage.with_suffix(".lock")):  # two builds would share a directory
            if not self.has(name):
                self._build_base(name)
        return name

    def _build_base(self, name: str) -> None:
        directory = self._storage / "base"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        mirrors = system_mirrors()
        if not mirrors:
            raise ToolMissing("no Debian mirror in the apt configuration to make a base image from")
        keyring = [f"--keyring={_KEYRING}"] if _KEYRING.is_file() else ["--no-check-gpg"]
        command = [str(self._tools / "usr/sbin/debootstrap"), "--variant=minbase", *keyring]
        command += ["--include=ca-certificates,netbase,tzdata", _BASE_SUITE, str(directory), mirrors[0].uri]
        environment = {**os.environ, "DEBOOTSTRAP_DIR": str(self._tools / "usr/share/debootstrap")}
        _log(f"making a base image of Debian {_BASE_SUITE}")
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=environment)
        conda_python.add_to_image(directory)
        leftovers = ["var/cache/apt/archives/*.deb", "var/lib/apt/lists/*_*"]
        leftovers += ["etc/hostname", "etc/resolv.conf", "var/log/*.log"]  # these describe the build machine
        for leftover in (file for pattern in leftovers for file in directory.glob(pattern)):
            leftover.unlink()
        container = self.run("from", "scratch")
        try:
            self.run("add", "--quiet", container, str(directory), "/")
            path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
            self.run("config", "--env", f"PATH={path}", "--cmd", "python3", container)
            self.run("commit", "--quiet", *self.policy(), container, name)
        finally:
            self.run("rm", container)
            shutil.rmtree(directory)

    def build(self, base: str | None = None, *options: str, sources: Path = ROOT, name: str = NAME) -> str:
        """Build the Dockerfile and return the image's name. `base` is an image in the storage, or one to pull."""
        arguments = ["build", *self.policy(), "--isolation", "chroot", "--network", "host", "--layers"]
        arguments += ["--timestamp", str(EPOCH), *options]
        arguments += ["--build-arg", f"BASE_IMAGE={base or self.base()}", "--tag", name]
        # A mount point leaves an empty file in the image. Always mount something, so that all machines agree.
        empty = self._storage / "empty"
        empty.touch()
        settings = Path("/etc/pip.conf")
        arguments += ["--volume", f"{settings if settings.is_file() else empty}:{settings}:ro"]
        if _CERTIFICATES.is_file():
            arguments += ["--volume", f"{_CERTIFICATES}:{_CERTIFICATES}:ro"]
        if index := os.environ.get("PIP_INDEX_URL"):
            arguments += ["--build-arg", f"PIP_INDEX_URL={index}"]
        subprocess.run(
            self.command(*arguments, str(sources)), check=True, stdout=sys.stderr.fileno(), env=self._environment()
        )
        return name

    def archive(self, file: Path, name: str = NAME) -> None:
        """Write the image for `docker load` and `ctr images import`."""
        file.unlink(missing_ok=True)
        self.run("push", "--quiet", *self.policy(), name, f"docker-archive:{file}:{name}")

    def layout(self, directory: Path, name: str) -> None:
        """Write the image as an OCI image layout, in which it is called `name`."""
        self.run("push", "--quiet", *self.policy(), "--format", "oci", NAME, f"oci:{directory}:{name}")

    def inspect(self) -> Mapping[str, object]:
        """Return the image's OCI configuration."""
        found: Mapping[str, object] = json.loads(self.run("inspect", "--type", "image", NAME))["OCIv1"]
        return found

    def start(self, command: Sequence[str], *, config: Path | None = None) -> subprocess.Popen[str]:
        """Run a command in the image as Kubernetes would: as the image's user, with a read-only root, and with /tmp and
        the data directory empty and writable. `config` is mounted as /etc/kingbus. stderr is merged into stdout.
        """
        # The container must be mounted in the mount namespace of the command.
        mount = [*self._program(), "mount", self.run("from", "--pull-never", *self.policy(), NAME)]
        variables = {"TOOLS": str(self._tools), "LIBRARIES": _LIBRARIES, "MOUNT": shlex.join(mount)}
        return subprocess.Popen(
            ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", _RUN, "sh", *command],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            env=self._environment() | variables | {"CONFIG": str(config or ""), "ID": str(USER)},
        )  # fmt: skip

    def remove_containers(self) -> None:
        """Remove the containers that `start` created."""
        self.run("umount", "--all")
        self.run("rm", "--all")

    def _environment(self) -> dict[str, str]:
        return {**os.environ, "CONTAINERS_CONF": str(self._tools / "usr/share/containers/containers.conf")}


_RUN = """
mount -t overlay overlay -o lowerdir="$TOOLS$LIBRARIES:$LIBRARIES" "$LIBRARIES"
root=$(eval "$MOUNT")
mount --bind "$root" "$root"
if [ -n "$CONFIG" ]; then mkdir -p "$root/etc/kingbus"; mount --bind "$CONFIG" "$root/etc/kingbus"; fi
mount -t proc proc "$root/proc"
mount -t tmpfs -o mode=1777 tmpfs "$root/tmp"
mount -t tmpfs -o "mode=0700,uid=$ID,gid=$ID" tmpfs "$root/var/lib/kingbus"
mount --rbind /dev "$root/dev"
mount -o remount,ro,bind "$root"
exec /usr/sbin/chroot --userspec="$ID:$ID" "$root" /usr/bin/env -i PATH=/opt/kingbus/bin:/usr/bin:/bin \
    HOME=/var/lib/kingbus PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 "$@"
"""


def _log(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def main() -> int:
    """Build the image, and write an archive if requested."""
    parser = argparse.ArgumentParser(prog="make image", description="builds the container image from the Dockerfile")
    parser.add_argument("--archive", type=Path, help="also write it to this file, for docker load and ctr import")
    parser.add_argument(
        "--base", help="base image (BASE_IMAGE); without Docker the default is made from Debian and conda-forge"
    )
    options = parser.parse_args()
    try:
        if docker_available():
            name = NAME.removeprefix("localhost/")
            arguments = ["--build-arg", f"BASE_IMAGE={options.base}"] if options.base else []
            subprocess.run(["docker", "build", "--tag", name, *arguments, str(ROOT)], check=True)
            if options.archive:
                subprocess.run(["docker", "save", "--output", str(options.archive), name], check=True)
        else:
            buildah = Buildah()
            name = buildah.build(options.base)
            if options.archive:
                buildah.archive(options.archive)
    except ToolMissing as error:
        _log(str(error))
        return 1
    except subprocess.CalledProcessError as error:
        _log(f"{Path(error.cmd[0]).name} failed with {error.returncode}: its reason is above")
        return 1
    print(name)
    return 0


if __name__ == "__main__":
    sys.exit(main())
