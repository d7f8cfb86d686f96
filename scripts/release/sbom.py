"""The image's software bill of materials (SBOM) in CycloneDX 1.6 (cyclonedx.org), read from its layers.

Debian packages come from dpkg's status file, and Python and conda packages from their metadata. The usual tools read
the same files, and are ten times the size of the product.
"""

import json
import re
import tarfile
from collections.abc import Iterator, Mapping
from email.message import Message
from email.parser import HeaderParser
from pathlib import Path
from urllib.parse import quote

_STATUS = "var/lib/dpkg/status"
_SYSTEM = "usr/lib/os-release"
_METADATA = re.compile(r"\.dist-info/METADATA$")
_CONDA_RECORD = re.compile(r"/conda-meta/[^/]+\.json$")

Component = dict[str, object]


def build_sbom(layout: Path, name: str, version: str, locks: str) -> str:
    """Return the SBOM of an OCI layout's only image, as JSON. `locks` is the lock files' text, for package hashes."""
    configuration, files = _read(layout)
    system = dict(re.findall(r'^(\w+)="?([^"\n]*)', files.get(_SYSTEM, ""), re.MULTILINE))
    found = [*_debian(files.get(_STATUS, ""), system), *_python(files, _hashes(locks)), *_interpreter(configuration)]
    found += _conda(files)
    if system:
        found.append({"type": "operating-system", "name": system["ID"], "version": system.get("VERSION_ID", "")})
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": {"type": "container", "name": name, "version": version}},
        "components": sorted(found, key=lambda item: (str(item["type"]), str(item["name"]), str(item["version"]))),
    }
    return json.dumps(document, indent=1) + "\n"


def _read(layout: Path) -> tuple[Mapping[str, object], dict[str, str]]:
    """Return the image's configuration and its package metadata files. Upper layers override lower ones."""

    def blob(digest: str) -> Path:
        return layout / "blobs" / digest.replace(":", "/")

    (image,) = json.loads((layout / "index.json").read_text())["manifests"]
    manifest = json.loads(blob(image["digest"]).read_text())
    files: dict[str, str] = {}
    for layer in manifest["layers"]:
        with tarfile.open(blob(layer["digest"])) as archive:
            for member in archive:
                path = member.name.removeprefix("./")
                directory, _, file = path.rpartition("/")
                if file.startswith(".wh."):  # deleted in this layer
                    gone = f"{directory}/{file.removeprefix('.wh.')}"
                    files = {name: text for name, text in files.items() if not f"{name}/".startswith(f"{gone}/")}
                elif member.isfile() and (
                    path in (_STATUS, _SYSTEM) or _METADATA.search(path) or _CONDA_RECORD.search(path)
                ):
                    content = archive.extractfile(member)
                    assert content is not None
                    files[path] = content.read().decode()
    return json.loads(blob(manifest["config"]["digest"]).read_text())["config"], files


def _debian(status: str, system: Mapping[str, str]) -> Iterator[Component]:
    for paragraph in status.split("\n\n"):
        package = HeaderParser().parsestr(paragraph.strip())
        if package["Status"] == "install ok installed":
            where = f"arch={package['Architecture']}&distro={system.get('ID')}-{system.get('VERSION_ID')}"
            yield _component("deb/debian", package["Package"], package["Version"], where)


def _python(files: Mapping[str, str], hashes: Mapping[str, list[str]]) -> Iterator[Component]:
    for path, text in files.items():
        if _METADATA.search(path):
            package = HeaderParser().parsestr(text)
            name = re.sub(r"[-_.]+", "-", package["Name"]).lower()
            component = _component("pypi", name, package["Version"])
            if licence := _licence(package):
                component["licenses"] = [licence]
            if accepted := hashes.get(f"{name}=={package['Version']}"):
                component["externalReferences"] = [
                    {
                        "type": "distribution",
                        "url": f"https://pypi.org/project/{name}/{package['Version']}/",
                        "comment": "The lock files take any of these.",
                        "hashes": [{"alg": "SHA-256", "content": digest} for digest in accepted],
                    }
                ]
            yield component


def _conda(files: Mapping[str, str]) -> Iterator[Component]:
    """Yield Python and its libraries, if the base image took them from conda-forge."""
    for path, text in files.items():
        if _CONDA_RECORD.search(path):
            package = json.loads(text)
            yield _component("conda", package["name"], package["version"], f"build={quote(package['build'])}")


def _licence(package: Message) -> Component | None:
    """Return the package's SPDX expression if it has one, otherwise the name of its licence."""
    if expression := package["License-Expression"]:
        return {"expression": expression}
    classifiers = [
        line.rpartition(" :: ")[2] for line in package.get_all("Classifier", []) if line.startswith("License ::")
    ]
    words = ", ".join(classifiers) or str(package["License"] or "").strip().partition("\n")[0]
    return {"license": {"name": words}} if words else None


def _interpreter(configuration: Mapping[str, object]) -> Iterator[Component]:
    """Yield Python itself if the base image built it outside dpkg, as the official `python` images do."""
    variables = configuration.get("Env")
    for variable in variables if isinstance(variables, list) else ():
        if variable.startswith("PYTHON_VERSION="):
            yield _component("generic", "python", variable.partition("=")[2])


def _component(kind: str, name: str, version: str, where: str = "") -> Component:
    address = f"pkg:{kind}/{quote(name)}@{quote(version)}" + (f"?{where}" if where else "")
    return {"type": "library", "name": name, "version": version, "purl": address, "bom-ref": address}


def _hashes(locks: str) -> dict[str, list[str]]:
    """Return the hashes that the lock files accept, by `name==version`."""
    joined = locks.replace("\\\n", " ")
    lines = (line.split() for line in joined.splitlines() if "--hash=sha256:" in line)
    return {
        line[0]: sorted(word.partition(":")[2] for word in line if word.startswith("--hash=sha256:")) for line in lines
    }
