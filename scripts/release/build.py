"""Build all files of a release into one directory. The same commit and base image always give the same bytes.

Run `make release`, or `python -m scripts.release.build dist` with `tests` on the path. See the README.
Archives are packed here, without file owners or times, because setuptools' sdist and `helm package` keep both.
"""

import argparse
import gzip
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from scripts.release.image import EPOCH, ROOT, VERSION, Buildah
from scripts.release.sbom import build_sbom
from support.tools import ToolMissing

NAME = f"kingbus-{VERSION}"
_MACHINES = {"x86_64": "amd64", "aarch64": "arm64"}


def build_distributions(directory: Path) -> None:
    """Build the wheel and the source distribution."""
    code = "from setuptools import build_meta as b; b.build_sdist('../made'); b.build_wheel('../made')"
    with tempfile.TemporaryDirectory() as temporary:
        # Build in a copy: setuptools includes leftovers of earlier builds, and keeps file modes.
        tree, made = Path(temporary, "tree"), Path(temporary, "made")
        tree.mkdir()
        for name in ("LICENSE", "README.md", "pyproject.toml"):
            shutil.copyfile(ROOT / name, tree / name)
        for name in ("node", "operator"):
            unwanted = shutil.ignore_patterns("__pycache__", "*.egg-info")
            shutil.copytree(ROOT / name, tree / name, ignore=unwanted, copy_function=shutil.copyfile)
        for path in tree.rglob("*"):
            path.chmod(0o755 if path.is_dir() else 0o644)
        environment = {**os.environ, "SOURCE_DATE_EPOCH": str(EPOCH)}
        command = [sys.executable, "-c", code]
        subprocess.run(command, cwd=tree, env=environment, umask=0o022, check=True, stdout=subprocess.DEVNULL)
        (wheel,) = made.glob("*.whl")
        shutil.copyfile(wheel, directory / wheel.name)
        with tarfile.open(made / f"{NAME}.tar.gz") as archive:
            archive.extractall(made)
        pack(made / NAME, NAME, directory / f"{NAME}.tar.gz")


def write_manifests(directory: Path, repository: str) -> None:
    """Write the charts, the manifest for `kubectl apply`, the CRD, and this version's changelog."""
    _write_chart("kingbus", repository, directory / f"{NAME}-chart.tgz")
    _write_chart("kingbus-mysql", repository, directory / f"{NAME}-mysql-chart.tgz")
    operator = (ROOT / "deploy/kustomize/operator.yaml").read_text()
    crd = (ROOT / "crds/binlogclusters.yaml").read_text()
    namespace = (ROOT / "deploy/kustomize/namespace.yaml").read_text()
    operator = _replaced(operator, f": kingbus:{VERSION}", f": {repository}:{VERSION}", 2)
    (directory / f"{NAME}-install.yaml").write_text("---\n".join((namespace, crd, operator)))
    (directory / f"{NAME}-crds.yaml").write_text(crd)
    (directory / f"{NAME}-changes.md").write_text(changes())


def _write_chart(name: str, repository: str, file: Path) -> None:
    """Package a chart, with `repository` as the default for the image of Kingbus."""
    with tempfile.TemporaryDirectory() as temporary:
        chart = Path(temporary, name)
        shutil.copytree(ROOT / "deploy/helm" / name, chart)
        values = chart / "values.yaml"
        values.write_text(_replaced(values.read_text(), "repository: kingbus", f"repository: {repository}", 1))
        pack(chart, name, file)


def changes() -> str:
    """Return this version's section of CHANGELOG.md, without the heading."""
    for section in (ROOT / "CHANGELOG.md").read_text().split("\n## "):
        heading, _, text = section.partition("\n")
        if re.match(rf"{re.escape(VERSION)}\b", heading):
            return text.strip() + "\n"
    raise ToolMissing(f"expected a section `## {VERSION}` in CHANGELOG.md: write what has changed")


def write_image(directory: Path, repository: str, base: str | None) -> None:
    """Write the image as an OCI archive, and its SBOM."""
    buildah = Buildah()
    buildah.build(base)
    name = f"{NAME}-image-{_MACHINES.get(platform.machine(), platform.machine())}"
    with tempfile.TemporaryDirectory(dir=directory) as temporary:
        layout = Path(temporary, "image")
        buildah.layout(layout, f"{repository}:{VERSION}")
        (directory / f"{name}.cdx.json").write_text(image_sbom(layout, repository))
        pack(layout, "", directory / f"{name}.tar")


def image_sbom(layout: Path, repository: str) -> str:
    """Return the image's SBOM, with the package hashes from the lock files."""
    locks = "\n".join((ROOT / "requirements" / f"{lock}.txt").read_text() for lock in ("node", "operator"))
    return build_sbom(layout, repository, VERSION, locks)


def pack(source: Path, inside: str, file: Path) -> None:
    """Pack `source` into a tar file under the name `inside`. Compress it unless `file` ends with .tar."""

    def plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
        made = tarfile.TarInfo(member.name)
        made.type, made.size, made.mtime = member.type, member.size, EPOCH
        made.mode = 0o755 if member.isdir() else 0o644
        return made

    with tarfile.open(file, "w") as archive:
        for path in sorted(source.rglob("*")):
            archive.add(path, Path(inside, path.relative_to(source)), recursive=False, filter=plain)
    if file.suffix != ".tar":
        file.write_bytes(gzip.compress(file.read_bytes(), mtime=0))


def write_checksums(directory: Path) -> None:
    """Write SHA256SUMS for all release files, for `sha256sum -c`."""
    lines = []
    for path in sorted(directory.glob(f"{NAME}*")):
        with path.open("rb") as file:
            lines.append(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {path.name}\n")
    (directory / "SHA256SUMS").write_text("".join(lines))


def _replaced(text: str, old: str, temporary: str, times: int) -> str:
    assert text.count(old) == times, f"expected {old!r} {times} times"
    return text.replace(old, temporary)


def main() -> int:
    parser = argparse.ArgumentParser(prog="make release", description="build the files of a release")
    parser.add_argument("folder", type=Path, help="output directory; files of an earlier release in it are deleted")
    parser.add_argument(
        "--base", help="base image (BASE_IMAGE); the default is built once, from Debian and conda-forge"
    )
    parser.add_argument("--only-python", action="store_true", help="build only the wheel and the source distribution")
    options = parser.parse_args()
    repository = f"{os.environ.get('REGISTRY', '').rstrip('/')}/kingbus".lstrip("/")
    directory: Path = options.folder.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    for old in (*directory.glob("kingbus-*"), *directory.glob("SHA256SUMS")):
        old.unlink()
    try:
        build_distributions(directory)
        if not options.only_python:
            write_manifests(directory, repository)
            write_image(directory, repository, options.base)
            write_checksums(directory)
    except ToolMissing as error:
        print(error, file=sys.stderr)
        return 1
    except subprocess.CalledProcessError as error:
        print(f"{Path(error.cmd[0]).name} failed with {error.returncode}: its reason is above", file=sys.stderr)
        return 1
    print(*sorted(str(path) for path in directory.iterdir()), sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
