"""The API server accepts the manifests in deploy/restore, and they match the objects that the operator creates."""

import re
from pathlib import Path

import pytest
import yaml
from support.kube.api import Namespace, minimal_cluster, with_field
from support.manual.documents import blocks
from support.paths import ROOT

from kingbus_node.config.loader import load_archive_config
from kingbus_node.util.client_programs import COPY_CLIENT
from kingbus_operator.api.types import Cluster
from kingbus_operator.build.common import Certificates, Inputs
from kingbus_operator.build.configmap import FILE, node_config


@pytest.mark.parametrize("name", ["pod", "drill"])
def test_restore_manifest_mounts_archive_config_and_secrets(namespace: Namespace, tmp_path: Path, name: str) -> None:
    manifest = yaml.safe_load((ROOT / f"deploy/restore/{name}.yaml").read_text())
    namespace.update({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}})
    namespace.update(manifest)  # this also rejects unknown fields

    (documented,) = blocks("docs/tasks/kubernetes-archive-and-backups.md", "### Turn on the archive", "yaml")
    archive = yaml.safe_load(documented)["spec"]["archive"]
    cluster = Cluster.parse(namespace.post(with_field(minimal_cluster(), "spec.archive", archive)))
    inputs = Inputs(cluster, "kingbus", 3, Certificates({}, {}), "token")
    configuration = FILE, yaml.safe_dump(node_config(inputs)).replace("/etc/", f"{tmp_path}/etc/")
    # The pod's ConfigMap is made by hand. With the operator's name, it would block the cluster's return.
    maps = {"orders-restore" if name == "pod" else inputs.names.config: configuration}
    held = {
        archive["credentialsSecretRef"]["name"]: ("credentials", ""),
        archive["encryption"]["keySecretRef"]["name"]: ("keys", ""),
        archive["tls"]["secretRef"]["name"]: ("ca.crt", ""),
        "orders-restore": ("my.cnf", ""),
    }
    pod = manifest["spec"] if name == "pod" else manifest["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    assert pod["initContainers"][0]["command"] == ["sh", "-ec", COPY_CLIENT]
    (container,) = pod["containers"]
    mounts = {one["name"]: Path(f"{tmp_path}{one['mountPath']}") for one in container["volumeMounts"]}
    for volume in pod["volumes"]:
        if source := volume.get("configMap", {}).get("name") or volume.get("secret", {}).get("secretName"):
            file, text = (maps if "configMap" in volume else held)[source]
            mounts[volume["name"]].mkdir(parents=True)
            (mounts[volume["name"]] / file).write_text(text)
    (config,) = re.findall(r"--config=(\S+)", " ".join(container.get("args") or container["command"]))
    settings = load_archive_config(Path(f"{tmp_path}{config}")).archive
    assert settings.url == archive["url"]
    assert settings.tls.ca.is_file()
