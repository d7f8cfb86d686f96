"""The files that the kubelet puts into a pod's volumes."""

import base64
from pathlib import Path

from kingbus_operator.kube.client import Api
from kingbus_operator.planning.observed import dig


async def volume_files(api: Api, namespace: str, pod) -> dict[str, bytes]:
    """Return the content of each file, by ``volume/path``. `pod` may be a template. Missing keys are left out."""
    files = {}
    for volume in pod["spec"]["volumes"]:
        for source in dig(volume, "projected", "sources") or [volume]:
            found = await _files(api, namespace, pod, source)
            files |= {f"{volume['name']}/{path}": content for path, content in found.items()}
    return files


async def _files(api, namespace, pod, source):
    if "downwardAPI" in source:
        annotations = {f"metadata.annotations['{key}']": text for key, text in pod["metadata"]["annotations"].items()}
        items = source["downwardAPI"]["items"]
        return {item["path"]: annotations[item["fieldRef"]["fieldPath"]].encode() for item in items}
    if "configMap" in source:
        body = await api.get("ConfigMap", namespace, source["configMap"]["name"])
        return {key: text.encode() for key, text in (dig(body, "data") or {}).items()}
    if "secret" not in source:
        return {}
    secret = source["secret"]
    data = dig(await api.get("Secret", namespace, secret.get("secretName") or secret["name"]), "data") or {}
    keys = {item["path"]: item["key"] for item in secret.get("items", ())} or {key: key for key in data}
    return {path: base64.b64decode(data[key]) for path, key in keys.items() if key in data}


def write_files(directory: Path, files: dict[str, bytes]) -> None:
    """Write the files that have changed, each atomically."""
    for name, content in files.items():
        path = directory / name
        if not path.is_file() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.with_name(f"..{path.name}").write_bytes(content)
            path.with_name(f"..{path.name}").replace(path)
