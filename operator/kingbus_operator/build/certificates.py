"""The operator's CA: one per cluster, with one certificate that all its pods share.

``renew`` maps the Secrets' contents and the current time to their next contents. Rotation never breaks a connection,
because a CA is trusted before it signs, and until its certificates are out of use:

1. When a third of the CA's lifetime is left, a *next* CA is created and added to ``ca.crt``. It signs nothing yet.
2. A day later, when all readers of ``ca.crt`` have it, it takes over and signs a new certificate for the pods.
3. The *previous* CA stays in ``ca.crt`` for another day, until all pods present the new certificate.

If the CA's Secret is deleted, a new CA takes over in the same way. Deleting both Secrets replaces everything at once,
which locks out the holder of a leaked key.

The pods' certificate is renewed when a third of its lifetime is left, or when it lacks a name. Pods reload the mounted
files. The node's `pki` module issues the certificates.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from kingbus_node.util.pki import Identity, issue_ca, issue_leaf, key_to_pem, to_pem
from kingbus_operator.build.common import Certificates, Names

CA_LIFE = timedelta(days=5 * 365)
LEAF_LIFE = timedelta(days=365)
"""Lifetime of the pods' certificate. It is renewed with a third left, so the operator may be down or paused for
that long.
"""
OVERLAP = timedelta(days=1)
"""How long a new CA is trusted before it signs. This exceeds any kubelet's delay in updating mounted files."""
_BACKDATE = timedelta(minutes=5)  # certificates are backdated by this much, to allow for clock skew


@dataclass(frozen=True, slots=True)
class _CertState:
    authority: Identity
    upcoming: Identity | None
    previous: tuple[x509.Certificate, ...]
    leaf: Identity | None


def host_names(names: Names, cluster_domain: str, extra_names: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the certificate's DNS names: those of the pods, of the Services, and the spec's additional ones."""
    result = ["localhost", *extra_names]
    for service in (names.cluster, names.replicas, f"*.{names.nodes}"):
        short = f"{service}.{names.namespace}"
        result += [service, short, f"{short}.svc", f"{short}.svc.{cluster_domain}"]
    return tuple(name for name in result if name != f"*.{names.nodes}")  # a wildcard needs two labels after it


def renew(existing: Certificates | None, common_name: str, names: Sequence[str], now: datetime) -> Certificates:
    """Return the CA and TLS Secrets with whatever is due, missing or invalid renewed; ``existing`` if nothing is."""
    state = _load(existing, now) if existing is not None else None
    updated = _rotate(state, common_name, now) if state is not None else _new_authority(existing, common_name, now)
    if updated.leaf is None or not _is_current(updated.leaf, updated, names, now):
        updated = _with_leaf(updated, names, now)
    elif _is_issued_by(updated.leaf, updated.authority.certificate) and _has_propagated(updated.leaf.certificate, now):
        updated = replace(updated, previous=())  # their certificates are no longer in use
    result = _dump(updated)
    return existing if existing is not None and result == existing else result


def _new_authority(existing: Certificates | None, common_name: str, now: datetime) -> _CertState:
    """Create a new CA, and keep trusting those that the pods already trust."""
    tls = existing.tls_secret if existing is not None else {}
    return _CertState(_make_authority(common_name, now), None, _trusted_cas(tls), _leaf(tls))


def _trusted_cas(tls_secret: Mapping[str, str]) -> tuple[x509.Certificate, ...]:
    try:
        return tuple(x509.load_pem_x509_certificates(tls_secret["ca.crt"].encode()))
    except KeyError, ValueError, TypeError:
        return ()


def _has_propagated(certificate: x509.Certificate, now: datetime) -> bool:
    return now >= certificate.not_valid_before_utc + _BACKDATE + OVERLAP


def _is_issued_by(leaf: Identity, issuer: x509.Certificate) -> bool:
    try:
        leaf.certificate.verify_directly_issued_by(issuer)
    except InvalidSignature, ValueError, TypeError:
        return False
    return True


def _rotate(state: _CertState, common_name: str, now: datetime) -> _CertState:
    previous = tuple(certificate for certificate in state.previous if certificate.not_valid_after_utc > now)
    state = replace(state, previous=previous) if previous != state.previous else state
    not_yet_valid = now < state.authority.certificate.not_valid_before_utc  # created while a clock was ahead
    if not_yet_valid or now >= state.authority.expiry:  # the CA is invalid, so there is no need for an overlap
        previous = (*previous, state.authority.certificate) if not_yet_valid else previous
        authority = state.upcoming or _make_authority(common_name, now)
        return _CertState(authority, None, previous, None)
    if state.upcoming is None:
        if state.authority.expiry - now < CA_LIFE / 3:
            return replace(state, upcoming=_make_authority(common_name, now))
        return state
    if _has_propagated(state.upcoming.certificate, now):
        return _CertState(state.upcoming, None, (*previous, state.authority.certificate), None)
    return state


def _is_current(leaf: Identity, state: _CertState, names: Sequence[str], now: datetime) -> bool:
    certificate = leaf.certificate
    authority = state.authority.certificate
    life = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    if not certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc:
        return False
    if not _has_propagated(authority, now) and any(
        _is_issued_by(leaf, ca) for ca in state.previous if ca.not_valid_before_utc <= now
    ):
        return True  # postpone any renewal: the new CA is not trusted everywhere yet
    if now >= certificate.not_valid_after_utc - life / 3 or not _is_issued_by(leaf, authority):
        return False
    try:
        alternatives = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound:
        return False
    return set(names) <= set(alternatives.get_values_for_type(x509.DNSName))


def _make_authority(common_name: str, now: datetime) -> Identity:
    return issue_ca(common_name, (now - _BACKDATE, now + CA_LIFE))


def _with_leaf(state: _CertState, names: Sequence[str], now: datetime) -> _CertState:
    validity = now - _BACKDATE, min(now + LEAF_LIFE, state.authority.expiry)
    return replace(state, leaf=issue_leaf(state.authority, names[-1], map(x509.DNSName, names), validity))


def _load(secrets: Certificates, now: datetime) -> _CertState | None:
    """Parse the CA and TLS Secrets. Return None if they have no CA that the pods trust or are about to trust."""
    try:
        authority = _identity(secrets.ca_secret, "tls")
        upcoming = _identity(secrets.ca_secret, "next") if "next.crt" in secrets.ca_secret else None
        kept = secrets.ca_secret.get("previous.crt")
        previous = tuple(x509.load_pem_x509_certificates(kept.encode())) if kept else ()
    except KeyError, ValueError, TypeError:
        return None
    leaf = _leaf(secrets.tls_secret)
    trusted = _trusted_cas(secrets.tls_secret)
    known = (authority.certificate, *previous, *((upcoming.certificate,) if upcoming is not None else ()))
    in_use = leaf is not None and _is_issued_by(leaf, authority.certificate)
    if trusted and authority.certificate not in trusted and _has_propagated(authority.certificate, now) and not in_use:
        return None  # the CA's Secret was restored from a backup
    return _CertState(authority, upcoming, (*previous, *(ca for ca in trusted if ca not in known)), leaf)


def _identity(values: Mapping[str, str], prefix: str) -> Identity:
    return Identity.from_pem(values[f"{prefix}.crt"].encode(), values[f"{prefix}.key"].encode())


def _leaf(values: Mapping[str, str]) -> Identity | None:
    try:
        return _identity(values, "tls")
    except KeyError, ValueError, TypeError:
        return None


def _dump(state: _CertState) -> Certificates:
    assert state.leaf is not None
    authority = _entries(state.authority, "tls")
    if state.upcoming is not None:
        authority |= _entries(state.upcoming, "next")
    if state.previous:
        authority["previous.crt"] = b"".join(map(to_pem, state.previous)).decode()
    return Certificates(authority, {"ca.crt": _bundle(state), **_entries(state.leaf, "tls")})


def _entries(identity: Identity, prefix: str) -> dict[str, str]:
    return {f"{prefix}.crt": to_pem(identity.certificate).decode(), f"{prefix}.key": key_to_pem(identity.key).decode()}


def _bundle(state: _CertState) -> str:
    upcoming = (state.upcoming.certificate,) if state.upcoming is not None else ()
    return b"".join(map(to_pem, (state.authority.certificate, *upcoming, *state.previous))).decode()


def certificate_expiry(secrets: Certificates) -> datetime:
    """Return when the pods' certificate expires. Raises ValueError or KeyError."""
    return x509.load_pem_x509_certificate(secrets.tls_secret["tls.crt"].encode()).not_valid_after_utc.astimezone(UTC)
