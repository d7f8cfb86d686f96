"""The artifacts of `make release`, except the image, which `make test-image` checks."""

import json
import os
import subprocess
import tarfile
from pathlib import Path

import yaml
from scripts.release import build
from scripts.release.image import VERSION
from scripts.release.sbom import build_sbom
from support.manifests import containers, find, mappings, pod_spec
from support.tools import helm

IMAGE = f"registry.example.com/team/kingbus:{VERSION}"


def test_release_is_reproducible_and_manifests_use_its_image(tmp_path: Path) -> None:
    made = [tmp_path / "once", tmp_path / "again"]
    for directory, mask in zip(made, (0o022, 0o077), strict=True):
        directory.mkdir()
        before = os.umask(mask)
        try:
            build.build_distributions(directory)
            build.write_manifests(directory, IMAGE.rpartition(":")[0])
            build.write_checksums(directory)
        finally:
            os.umask(before)
    once, again = ((directory / "SHA256SUMS").read_text() for directory in made)
    assert once == again
    assert len(once.splitlines()) == 7
    subprocess.run(["sha256sum", "--strict", "-c", "SHA256SUMS"], cwd=made[0], check=True)

    by_helm = helm.template(made[0] / f"{build.NAME}-chart.tgz")
    text = (made[0] / f"{build.NAME}-install.yaml").read_text()
    by_kubectl = [item for item in yaml.safe_load_all(text) if item]
    for objects in (by_helm, by_kubectl):
        (container,) = containers(pod_spec(find(objects, "Deployment", "kingbus-operator")))
        assert container["image"] == IMAGE
        assert {"name": "KINGBUS_OPERATOR_IMAGE", "value": IMAGE} in mappings(container["env"])
    hook = find(helm.template(made[0] / f"{build.NAME}-mysql-chart.tgz"), "Job", "kingbus-mysql-secrets")
    assert [container["image"] for container in containers(pod_spec(hook))] == [IMAGE]
    assert {item["kind"] for item in by_kubectl} >= {"Namespace", "CustomResourceDefinition", "ClusterRole"}


def layer(directory: Path, files: dict[str, str]) -> str:
    """Write a layer blob with these files and return its digest."""
    digest = f"{len(list(directory.iterdir())):064}"
    content = directory.parent / "content"
    with tarfile.open(directory / digest, "w:gz") as archive:
        for name, text in files.items():
            content.write_text(text)
            archive.add(content, name)
    return f"sha256:{digest}"


def test_sbom_reflects_the_topmost_layers(tmp_path: Path) -> None:
    blobs = tmp_path / "blobs" / "sha256"
    blobs.mkdir(parents=True)
    packages = "opt/kingbus/lib/python3.15/site-packages"
    status = "Package: {0}\nStatus: install ok installed\nArchitecture: amd64\nVersion: {1}\n\n"
    layers = [
        {
            "usr/lib/os-release": 'ID=debian\nVERSION_ID="13"\n',
            "var/lib/dpkg/status": status.format("libc6", "2.40-1"),
            f"{packages}/old-1.0.dist-info/METADATA": "Name: old\nVersion: 1.0\n",
        },
        {
            "var/lib/dpkg/status": status.format("libc6", "2:2.41+x") + "Package: gone\nStatus: deinstall ok\n",
            f"{packages}/.wh.old-1.0.dist-info": "",
            f"{packages}/thing-2.0.dist-info/METADATA": "Name: Some_Thing\nVersion: 2.0\nLicense-Expression: MIT\n",
        },
    ]
    manifest = {"layers": [{"digest": layer(blobs, files)} for files in layers], "config": {"digest": "sha256:config"}}
    (blobs / "config").write_text(json.dumps({"config": {"Env": ["PYTHON_VERSION=3.15.1"]}}))
    (blobs / "manifest").write_text(json.dumps(manifest))
    (tmp_path / "index.json").write_text(json.dumps({"manifests": [{"digest": "sha256:manifest"}]}))
    lock = "other==1 \\\n    --hash=sha256:00\n"
    lock += "some-thing==2.0 ; python_version < '4' \\\n    --hash=sha256:bb \\\n    --hash=sha256:aa\n"

    made = json.loads(build_sbom(tmp_path, "kingbus", "1", lock))

    found = {one.get("purl", one["name"]): one for one in made["components"]}
    libc, thing = "pkg:deb/debian/libc6@2%3A2.41%2Bx?arch=amd64&distro=debian-13", "pkg:pypi/some-thing@2.0"
    assert set(found) == {"debian", libc, "pkg:generic/python@3.15.1", thing}
    assert found[thing]["licenses"] == [{"expression": "MIT"}]
    (source,) = found[thing]["externalReferences"]
    assert [one["content"] for one in source["hashes"]] == ["aa", "bb"]
