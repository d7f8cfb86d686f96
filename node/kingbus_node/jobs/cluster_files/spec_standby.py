"""Gives a cluster's files the section ``source.standby`` of a BinlogCluster."""

from collections.abc import Callable, Mapping
from typing import Final

from kingbus_node.jobs.cluster_files.files import Document
from kingbus_node.util.addresses import MYSQL_PORT, Address

_TLS_MODES: Final = {"VerifyCA": "verify-ca", "VerifyIdentity": "verify-identity"}


def standby_section(
    spec: Document, read_secret: Callable[[str], Mapping[str, bytes]]
) -> tuple[Document, dict[str, bytes]]:
    """Return the configuration's section for ``spec.source.standby``, and the files that it names.

    No job writes those files. A Secret may be gone after the takeover, and its files are then empty.
    """
    files: dict[str, bytes] = {}

    def add(name: str, content: bytes) -> str:
        files[f"standby.{name}"] = content
        return f"standby.{name}"

    account = spec["credentialsSecretRef"]
    login = read_secret(account["name"])
    user = account.get("username", "").encode() or login.get(account.get("usernameKey", "username"), b"")
    mode = spec.get("tls", {}).get("mode", "Preferred")
    tls: Document = {"mode": _TLS_MODES.get(mode, mode.lower())}
    if reference := spec.get("tls", {}).get("secretRef"):
        values = read_secret(reference["name"])
        if mode in _TLS_MODES:
            tls["ca"] = add("ca.crt", values.get(reference.get("caKey", "ca.crt"), b""))
        if "caKey" not in reference and values.keys() >= {"tls.crt", "tls.key"}:
            tls |= {"cert": add("tls.crt", values["tls.crt"]), "key": add("tls.key", values["tls.key"])}
    section: Document = {
        "endpoints": [str(Address(one["host"], one.get("port", MYSQL_PORT))) for one in spec["endpoints"]],
        "user_file": add("user", user),
        "password_file": add("password", login.get(account.get("passwordKey", "password"), b"")),
        "get_public_key": spec.get("getPublicKey", False),
        "tls": tls,
        "take_over": spec.get("takeOver", False),
    }
    if keys := spec.get("publicKeys"):
        section["public_key_file"] = add("keys.pem", "\n".join(keys).encode())
    return section, files
