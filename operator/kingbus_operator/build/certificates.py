"""The operator's CA: one per cluster, with one certificate that all its pods share.

``renewed`` maps the Secrets' contents and the current time to their next contents. Rotation never breaks a connection,
because a CA is trusted before it signs, and until its certificates are out of use:

1. When a third of the CA's lifetime is left, a *next* CA is created and added to ``ca.crt``. It signs nothing yet.
2. A day later, when all readers of ``ca.crt`` have it, it takes over and signs a new certificate for the pods.
3. The *previous* CA stays in ``ca.crt`` for another day, until all pods present the new certificate.

If the CA's Secret is deleted, a new CA takes over in the same way. Deleting both Secrets replaces everything at once,
which locks out the holder of a leaked key.

The pods' certificate is renewed when a third of its lifetime is left, or when it lacks a name. Pods reload the mounted
files. Keys are ECDSA P-256; serial numbers are random (RFC 5280, section 4.1.2.2).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kingbus_operator.build.common import Certificates, Names

CA_LIFE = timedelta(days=5 * 365)
LEAF_LIFE = timedelta(days=365)
"""Renewal starts when a third is left, so the operator may be down or the cluster paused for that long."""
OVERLAP = timedelta(days=1)
"""How long a new CA is trusted before it signs. This exceeds any kubelet's delay in updating mounted files."""
_EARLY = timedelta(minutes=5)  # certificates are backdated by this much, to allow for clock skew


@dataclass(frozen=True, slots=True)
class _Authority:
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def ends(self) -> datetime:
        return self.certificate.not_valid_after_utc


@dataclass(frozen=True, slots=True)
class _Leaf:
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


@dataclass(frozen=True, slots=True)
class _Held:
    authority: _Authority
    upcoming: _Authority | None
    previous: tuple[x509.Certificate, ...]
    leaf: _Leaf | None


def host_names(names: Names, cluster_domain: str, further: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the certificate's DNS names: those of the pods, of the Services, and the spec's additional ones."""
    result = ["localhost", *further]
    for service in (names.cluster, names.replicas, f"*.{names.nodes}"):
        short = f"{service}.{names.namespace}"
        result += [service, short, f"{short}.svc", f"{short}.svc.{cluster_domain}"]
    return tuple(name for name in result if name != f"*.{names.nodes}")  # a wildcard needs two labels after it


def renewed(existing: Certificates | None, common_name: str, names: Sequence[str], now: datetime) -> Certificates:
    """Return the Secrets' next contents, or ``existing`` if nothing is due. Missing or invalid ones are regenerated."""
    held = _load(existing, now) if existing is not None else None
    step = _rotate(held, common_name, now) if held is not None else _new_authority(existing, common_name, now)
    if step.leaf is None or not _good(step.leaf, step, names, now):
        step = _with_leaf(step, names, now)
    elif _issued(step.leaf, step.authority.certificate) and _known(step.leaf.certificate, now):
        step = replace(step, previous=())  # their certificates are no longer in use
    result = _dump(step)
    return existing if existing is not None and result == existing else result


def _new_authority(existing: Certificates | None, common_name: str, now: datetime) -> _Held:
    """Create a new CA, and keep trusting those that the pods already trust."""
    tls = existing.tls_secret if existing is not None else {}
    return _Held(_make_authority(common_name, now), None, _trusted(tls), _leaf(tls))


def _trusted(tls_secret: Mapping[str, str]) -> tuple[x509.Certificate, ...]:
    try:
        return tuple(x509.load_pem_x509_certificates(tls_secret["ca.crt"].encode()))
    except (KeyError, ValueError, TypeError):
        return ()


def _known(certificate: x509.Certificate, now: datetime) -> bool:
    return now >= certificate.not_valid_before_utc + _EARLY + OVERLAP


def _issued(leaf: _Leaf, issuer: x509.Certificate) -> bool:
    try:
        leaf.certificate.verify_directly_issued_by(issuer)
    except (InvalidSignature, ValueError, TypeError):
        return False
    return True


def _rotate(held: _Held, common_name: str, now: datetime) -> _Held:
    previous = tuple(certificate for certificate in held.previous if certificate.not_valid_after_utc > now)
    held = replace(held, previous=previous) if previous != held.previous else held
    early = now < held.authority.certificate.not_valid_before_utc  # created while a clock was ahead
    if early or now >= held.authority.ends:  # the CA is invalid, so there is no need for an overlap
        previous = (*previous, held.authority.certificate) if early else previous
        authority = held.upcoming or _make_authority(common_name, now)
        return _Held(authority, None, previous, None)
    if held.upcoming is None:
        if held.authority.ends - now < CA_LIFE / 3:
            return replace(held, upcoming=_make_authority(common_name, now))
        return held
    if _known(held.upcoming.certificate, now):
        return _Held(held.upcoming, None, (*previous, held.authority.certificate), None)
    return held


def _good(leaf: _Leaf, held: _Held, names: Sequence[str], now: datetime) -> bool:
    certificate, authority = leaf.certificate, held.authority.certificate
    life = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    if not certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc:
        return False
    if not _known(authority, now) and any(_issued(leaf, ca) for ca in held.previous if ca.not_valid_before_utc <= now):
        return True  # postpone any renewal: the new CA is not trusted everywhere yet
    if now >= certificate.not_valid_after_utc - life / 3 or not _issued(leaf, authority):
        return False
    try:
        alternatives = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound):
        return False
    return set(names) <= set(alternatives.get_values_for_type(x509.DNSName))


def _make_authority(common_name: str, now: datetime) -> _Authority:
    key = ec.generate_private_key(ec.SECP256R1())
    serial = x509.random_serial_number()
    # Make the name unique, for clients that look up an issuer by name.
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"{common_name[:48]} CA {serial % 10**8:08}")])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(serial)
        .not_valid_before(now - _EARLY)
        .not_valid_after(now + CA_LIFE)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(sign_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return _Authority(certificate, key)


def _with_leaf(held: _Held, names: Sequence[str], now: datetime) -> _Held:
    key = ec.generate_private_key(ec.SECP256R1())
    authority = held.authority
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[-1][-64:])]))
        .issuer_name(authority.certificate.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _EARLY)
        .not_valid_after(min(now + LEAF_LIFE, authority.ends))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(sign_certificates=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key()), critical=False)
        .sign(authority.key, hashes.SHA256())
    )
    return replace(held, leaf=_Leaf(certificate, key))


def _key_usage(*, sign_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not sign_certificates,
        key_cert_sign=sign_certificates,
        crl_sign=sign_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _load(secrets: Certificates, now: datetime) -> _Held | None:
    """Parse the Secrets. Return None if they have no CA that the pods trust or are about to trust."""
    try:
        authority = _authority(secrets.ca_secret, "tls")
        upcoming = _authority(secrets.ca_secret, "next") if "next.crt" in secrets.ca_secret else None
        kept = secrets.ca_secret.get("previous.crt")
        previous = tuple(x509.load_pem_x509_certificates(kept.encode())) if kept else ()
    except (KeyError, ValueError, TypeError):
        return None
    leaf, trusted = _leaf(secrets.tls_secret), _trusted(secrets.tls_secret)
    ours = (authority.certificate, *previous, *((upcoming.certificate,) if upcoming is not None else ()))
    shown = leaf is not None and _issued(leaf, authority.certificate)
    if trusted and authority.certificate not in trusted and _known(authority.certificate, now) and not shown:
        return None  # the CA's Secret was restored from a backup
    return _Held(authority, upcoming, (*previous, *(ca for ca in trusted if ca not in ours)), leaf)


def _authority(values: Mapping[str, str], prefix: str) -> _Authority:
    certificate = x509.load_pem_x509_certificate(values[f"{prefix}.crt"].encode())
    return _Authority(certificate, _private_key(values[f"{prefix}.key"], certificate))


def _leaf(values: Mapping[str, str]) -> _Leaf | None:
    try:
        certificate = x509.load_pem_x509_certificate(values["tls.crt"].encode())
        return _Leaf(certificate, _private_key(values["tls.key"], certificate))
    except (KeyError, ValueError, TypeError):
        return None


def _private_key(text: str, certificate: x509.Certificate) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(text.encode(), None)
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise ValueError("the private key does not match the certificate")
    return key


def _dump(held: _Held) -> Certificates:
    assert held.leaf is not None
    authority = {"tls.crt": _pem(held.authority.certificate), "tls.key": _key_pem(held.authority.key)}
    if held.upcoming is not None:
        authority |= {"next.crt": _pem(held.upcoming.certificate), "next.key": _key_pem(held.upcoming.key)}
    if held.previous:
        authority["previous.crt"] = "".join(map(_pem, held.previous))
    leaf = {"ca.crt": _bundle(held), "tls.crt": _pem(held.leaf.certificate), "tls.key": _key_pem(held.leaf.key)}
    return Certificates(authority, leaf)


def _bundle(held: _Held) -> str:
    upcoming = (held.upcoming.certificate,) if held.upcoming is not None else ()
    return "".join(map(_pem, (held.authority.certificate, *upcoming, *held.previous)))


def _pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _key_pem(key: ec.EllipticCurvePrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


def expires(secrets: Certificates) -> datetime:
    """Return when the pods' certificate expires. Raises ValueError or KeyError."""
    return x509.load_pem_x509_certificate(secrets.tls_secret["tls.crt"].encode()).not_valid_after_utc.astimezone(UTC)
