"""A server that impersonates the source gets no password, in any TLS mode and with any authentication flow."""

import json
import urllib.error
from pathlib import Path
from typing import get_args

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from support.clusters.certificates import Authority
from support.testbeds.fixtures import Pool

from kingbus_node.config.schema import SourceSettings, TlsMode
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Refused
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.wakeup import Wakeup
from security.rogue_source import AuthFlow, RogueSource

SECRET = "s3cret-of-the-source"


def refusal(rogue: RogueSource, directory: Path, mode: str, **settings: object) -> str:
    """Try to log in to the rogue source, and return the reason for the refusal."""
    (directory / "password").write_text(SECRET)
    values = SourceSettings.model_validate(
        {
            "endpoints": [rogue.endpoint],
            "user": "repl",
            "password_file": directory / "password",
            "tls": {"mode": mode, "ca": Authority(directory / "ours").ca},
            **settings,
        }
    )
    with pytest.raises(Refused) as refused:
        ServerConnection.open(rogue.endpoint, values, Wakeup())
    return str(refused.value)


@pytest.mark.parametrize("mode", get_args(TlsMode))
@pytest.mark.parametrize("ask", AuthFlow, ids=lambda ask: ask.name.lower())
def test_rogue_source_gets_no_password(mode: str, ask: AuthFlow, tmp_path: Path) -> None:
    for offers_tls in (False, True):
        with RogueSource(ask, tmp_path / "his" if offers_tls else None) as rogue:
            refusal(rogue, tmp_path, mode)
        assert rogue.logins
        assert not rogue.has_password(SECRET)


@pytest.mark.parametrize("mode", get_args(TlsMode))
@pytest.mark.parametrize(
    "ask", [AuthFlow.CACHING, AuthFlow.SHA256, AuthFlow.THEN_CACHING, AuthFlow.THEN_SHA256], ids=lambda ask: ask.name
)
def test_pinned_public_key_protects_password_from_rogue_source(
    mode: str, ask: AuthFlow, tmp_path: Path, real_key: Path
) -> None:
    """This also holds if the rogue source presents the real source's public key as its own."""
    for offers_tls in (False, True):
        for shows in (None, real_key.read_bytes()):
            with RogueSource(ask, tmp_path / "his" if offers_tls else None, shows) as rogue:
                refusal(rogue, tmp_path, mode, public_key_file=real_key, get_public_key=True)
            assert not rogue.has_password(SECRET)


@pytest.fixture
def real_key(tmp_path: Path) -> Path:
    """Return the real source's public key. No server here has its private key."""
    file = tmp_path / "public_key.pem"
    key = rsa.generate_private_key(65537, 2048).public_key()
    file.write_bytes(key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo))
    return file


@pytest.mark.parametrize("offers_tls", [False, True])
@pytest.mark.parametrize(
    "ask", [AuthFlow.CACHING, AuthFlow.SHA256, AuthFlow.THEN_CACHING, AuthFlow.THEN_SHA256], ids=lambda ask: ask.name
)
def test_get_public_key_discloses_password_to_rogue_source(offers_tls: bool, ask: AuthFlow, tmp_path: Path) -> None:
    """Positive control: shows that the tests above can fail."""
    with RogueSource(ask, tmp_path / "his" if offers_tls else None) as rogue:
        assert "a reason of mine" in refusal(rogue, tmp_path, "preferred", get_public_key=True)
    assert rogue.has_password(SECRET)


@pytest.mark.parametrize("ask", [AuthFlow.CACHING, AuthFlow.SHA256], ids=lambda ask: ask.name)
def test_certificate_from_source_ca_alone_gets_no_password(ask: AuthFlow, tmp_path: Path) -> None:
    """MySQL's generated CA also signs a client certificate, and a larger CA signs many unrelated servers."""
    authority = Authority(tmp_path / "source's")
    client, namesake = authority.issue("client", []), authority.issue("other", ["127.0.0.1"])
    for mode, files, named in (
        ("verify-ca", client, False),
        ("verify-ca", namesake, False),
        ("verify-identity", client, True),
        ("verify-identity", namesake, False),  # an address that is in the log, but not in the configuration
    ):
        with RogueSource(ask, files) as rogue:
            refusal(rogue, tmp_path, mode, tls={"mode": mode, "ca": authority.ca}, get_public_key=named)
        assert rogue.logins
        assert not rogue.has_password(SECRET)
    with RogueSource(ask, namesake) as rogue:
        refusal(rogue, tmp_path, mode, tls={"mode": "verify-identity", "ca": authority.ca}, get_public_key=True)
    assert rogue.has_password(SECRET), "so the test can fail"


def test_refusal_explains_password_request_and_three_remedies(tmp_path: Path) -> None:
    with RogueSource(AuthFlow.CACHING) as rogue:
        reason = refusal(rogue, tmp_path, "preferred")
    assert "asks for the password itself" in reason
    for way in (
        "public_key.pem",
        "source.public_key_file",
        "source.tls.mode: verify-identity",
        "source.get_public_key: true",
    ):
        assert way in reason


def test_admin_cannot_redirect_password_to_rogue_source(pool: Pool, tmp_path: Path) -> None:
    """This holds even if the configuration trusts any server at its own endpoints."""
    source = pool.server("mysql-8.4")
    node = pool.node(source, {"source": {"get_public_key": True, "public_key_file": None}})
    for ask, directory in ((AuthFlow.CACHING, None), (AuthFlow.SHA256, tmp_path / "his")):
        with RogueSource(ask, directory) as rogue:
            address = str(rogue.endpoint)
            with pytest.raises(urllib.error.HTTPError) as refused:
                node.command("POST", "/v1/source/switch", {"endpoints": [address], "force": True})
            with refused.value as answer:
                assert "asks for the password itself" in json.load(answer)["detail"]
            node.command("PUT", "/v1/source", {"endpoints": [address], "tls": {"mode": "preferred"}})
            wait_until(lambda: refuses(node.status()), 60, "the source to be refused", found=lambda: str(node.status()))
            node.command("PUT", "/v1/source", {"endpoints": [f"127.0.0.1:{source.port}"]})
        assert rogue.logins > 1
        assert rogue.has_password(REPLICATION_USER)
        assert not rogue.has_password(REPLICATION_PASSWORD)


def refuses(status: dict[str, object]) -> bool:
    source = status["source"]
    return isinstance(source, dict) and source["state"] == "refused"
