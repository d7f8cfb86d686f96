"""`kingbus certs` creates valid node certificates, and overwrites nothing when it is run again."""

import ssl
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from cryptography import x509

from kingbus_node.cli import main
from kingbus_node.cluster.transport.certificates import key_usages
from kingbus_node.cluster.transport.tls import check_key_usages
from kingbus_node.raft.errors import ProtocolError
from kingbus_node.util.pki import NODE, SERVER, SERVER_AND_CLIENT


def certs(directory: Path, *hosts: str) -> Result:
    return CliRunner().invoke(main, ["certs", "--to", str(directory), "--", *hosts])


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_each_node_gets_a_directory_with_ca_certificate_and_key(tmp_path: Path) -> None:
    directory = tmp_path / "certs"
    done = certs(directory, "node-1.example", "10.0.0.2", "2001:db8::3")
    assert done.exit_code == 0, done.output
    assert sorted(path.name for path in directory.iterdir()) == [
        "10.0.0.2", "2001:db8::3", "ca.crt", "ca.key", "node-1.example"
    ]  # fmt: skip
    for host in ("node-1.example", "10.0.0.2", "2001:db8::3"):
        files = directory / host
        certificate = x509.load_pem_x509_certificate((files / "tls.crt").read_bytes())
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert [str(name.value) for name in names] == [host]
        assert key_usages(certificate) == {*SERVER_AND_CLIENT, NODE}
        for purpose in ("sslclient", "sslserver"):
            command = ["openssl", "verify", "-x509_strict", "-purpose", purpose, "-CAfile"]
            subprocess.run([*command, files / "ca.crt", files / "tls.crt"], check=True, capture_output=True)
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(files / "tls.crt", files / "tls.key")


def test_server_certificate_is_valid_only_for_a_server(tmp_path: Path) -> None:
    certs(tmp_path, "node-1.example")
    files = tmp_path / "node-1.example"
    assert key_usages(x509.load_pem_x509_certificate((files / "server.crt").read_bytes())) == SERVER
    command = ["openssl", "verify", "-x509_strict", "-purpose", "sslserver", "-verify_hostname", files.name, "-CAfile"]
    subprocess.run([*command, files / "ca.crt", files / "server.crt"], check=True, capture_output=True)
    assert (files / "server.key").read_bytes() != (files / "tls.key").read_bytes()
    with pytest.raises(ProtocolError, match="not a node certificate"):
        check_key_usages(SERVER, frozenset())  # even by a node that requires no usage of its own


def test_files_are_accessible_only_to_the_owner(tmp_path: Path) -> None:
    directory = tmp_path / "certs"
    certs(directory, "node-1")
    modes = {path.relative_to(directory): path.stat().st_mode & 0o777 for path in [directory, *directory.rglob("*")]}
    assert {mode for path, mode in modes.items() if (directory / path).is_file()} == {0o600}
    assert {mode for path, mode in modes.items() if (directory / path).is_dir()} == {0o700}


def test_added_node_uses_the_same_ca_and_nothing_is_overwritten(tmp_path: Path) -> None:
    directory = tmp_path / "certs"
    certs(directory, "node-1")
    before = contents(directory)
    refused = certs(directory, "node-2", "node-1")
    assert refused.exit_code == 1
    assert "node-1 already exists" in refused.output
    assert contents(directory) == before
    assert certs(directory, "node-2").exit_code == 0
    after = contents(directory)
    assert {path: after[path] for path in before} == before
    assert after[directory / "node-2" / "ca.crt"] == before[directory / "ca.crt"]


@pytest.mark.parametrize("missing", ["ca.key", "ca.crt"])
def test_incomplete_ca_is_refused(tmp_path: Path, missing: str) -> None:
    directory = tmp_path / "certs"
    certs(directory, "node-1")
    (directory / missing).unlink()
    before = contents(directory)
    refused = certs(directory, "node-2")
    assert refused.exit_code == 1
    assert "cannot load the CA in" in refused.output
    assert ": expected ca.crt and ca.key" in refused.output
    assert contents(directory) == before


@pytest.mark.parametrize("host", ["node-1:7401", "a/b", "..", "", "*", "-x.example", "bücher.example", "[::1]"])
def test_invalid_host_is_refused(tmp_path: Path, host: str) -> None:
    refused = certs(tmp_path / "certs", "node-1", host)
    assert refused.exit_code == 1
    assert "expected the host of a node's raft.advertise" in refused.output
    assert not (tmp_path / "certs").exists()
