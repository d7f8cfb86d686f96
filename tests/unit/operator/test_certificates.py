"""The operator's own CA: certificates are renewed in time, and pods can verify each other throughout a rotation."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509

from kingbus_operator.build.certificates import CA_LIFE, LEAF_LIFE, OVERLAP, certificate_expiry, host_names, renew
from kingbus_operator.build.common import Certificates, Names

START = datetime(2026, 1, 1, tzinfo=UTC)
NAMES = host_names(Names("orders", "shop"), "cluster.local")


def make(existing: Certificates | None, now: datetime, names: tuple[str, ...] = NAMES) -> Certificates:
    return renew(existing, "orders.shop", names, now)


def trusted(secrets: Certificates) -> list[x509.Certificate]:
    """Return the CAs in ca.crt."""
    return x509.load_pem_x509_certificates(secrets.tls_secret["ca.crt"].encode())


def verifies(trusting: Certificates, shown: Certificates, now: datetime) -> bool:
    """Return whether a pod that has mounted `trusting` accepts the certificate in `shown`."""
    leaf = x509.load_pem_x509_certificate(shown.tls_secret["tls.crt"].encode())
    if not leaf.not_valid_before_utc <= now < leaf.not_valid_after_utc:
        return False
    for ca in trusted(trusting):
        if ca.subject == leaf.issuer and ca.not_valid_before_utc <= now < ca.not_valid_after_utc:
            leaf.verify_directly_issued_by(ca)
            return True
    return False


def test_a_new_cluster_gets_a_ca_and_a_certificate_for_all_its_names() -> None:
    issued = make(None, START)
    leaf = x509.load_pem_x509_certificate(issued.tls_secret["tls.crt"].encode())
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    found = names.get_values_for_type(x509.DNSName)
    assert {"localhost", "orders", "orders.shop.svc", "orders-replicas.shop.svc.cluster.local"} <= set(found)
    assert "*.orders-nodes.shop.svc" in found
    assert verifies(issued, issued, START)
    assert certificate_expiry(issued) == START + LEAF_LIFE
    usage = leaf.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert len(list(usage)) == 2, "pods are servers and, toward one another, clients"


def test_nothing_is_reissued_before_renewal_is_due() -> None:
    issued = make(None, START)
    assert make(issued, START + LEAF_LIFE / 2) is issued


def test_ca_key_is_not_in_secret_that_pods_mount() -> None:
    issued = make(None, START)
    assert set(issued.tls_secret) == {"ca.crt", "tls.crt", "tls.key"}
    assert issued.ca_secret["tls.key"] not in issued.tls_secret.values()
    assert "PRIVATE" not in repr(issued)


def test_the_certificate_is_renewed_when_a_third_of_its_life_is_left() -> None:
    issued = make(None, START)
    now = START + LEAF_LIFE * 2 / 3 + timedelta(hours=1)
    after = make(issued, now)
    assert after.tls_secret["tls.crt"] != issued.tls_secret["tls.crt"]
    assert after.ca_secret == issued.ca_secret
    assert verifies(issued, after, now)
    assert verifies(after, issued, now)


def test_the_certificate_is_renewed_when_it_lacks_a_name() -> None:
    issued = make(None, START)
    after = make(issued, START, (*NAMES, "db.example.com"))
    leaf = x509.load_pem_x509_certificate(after.tls_secret["tls.crt"].encode())
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert "db.example.com" in names.get_values_for_type(x509.DNSName)


def test_pod_with_day_old_secret_stays_trusted_across_ca_rotations() -> None:
    step = timedelta(hours=12)
    history: list[tuple[datetime, Certificates]] = []
    now, present = START, make(None, START)
    authorities = {present.ca_secret["tls.crt"]}
    while now < START + 1.5 * CA_LIFE:
        present = make(present, now)
        authorities.add(present.ca_secret["tls.crt"])
        if not history or history[-1][1] is not present:
            history.append((now, present))
        late = [secrets for since, secrets in history if since <= now - OVERLAP + step]
        if late and (late[-1] is not present or now.day == 1):
            assert verifies(late[-1], present, now), now
            assert verifies(present, late[-1], now), now
        now += step
    assert len(authorities) >= 3, "the CA was rotated"
    assert len(trusted(present)) <= 3, "and old ones do not pile up"


@pytest.mark.parametrize("damage", ["ca", "leaf", "bundle", "mixed", "gone"])
def test_corrupt_or_mismatched_certificates_are_reissued(damage: str) -> None:
    issued, other = make(None, START), make(None, START)
    ca, leaf = dict(issued.ca_secret), dict(issued.tls_secret)
    if damage == "ca":
        ca["tls.crt"] = "no certificate"
    elif damage == "leaf":
        leaf["tls.key"] = other.tls_secret["tls.key"]
    elif damage == "bundle":
        leaf["ca.crt"] = other.tls_secret["ca.crt"]
    elif damage == "mixed":
        leaf = dict(other.tls_secret)
    else:
        del leaf["tls.crt"]
    after = make(Certificates(ca, leaf), START)
    assert verifies(after, after, START)
    assert (after.ca_secret["tls.crt"] == issued.ca_secret["tls.crt"]) == (damage != "ca")


def test_lost_ca_secret_is_replaced_without_breaking_trust() -> None:
    issued = make(None, START)
    now = START + timedelta(days=40)
    present = make(Certificates({}, issued.tls_secret), now)
    assert present.ca_secret["tls.crt"] != issued.ca_secret["tls.crt"]
    assert present.tls_secret["tls.crt"] == issued.tls_secret["tls.crt"], (
        "which all trust; the new CA, nobody knows yet"
    )
    assert make(present, now + OVERLAP / 2) is present
    now += OVERLAP + timedelta(minutes=6)
    after = make(present, now)
    assert after.tls_secret["tls.crt"] != issued.tls_secret["tls.crt"]
    assert verifies(present, after, now)
    assert verifies(after, present, now)
    now += OVERLAP
    last = make(after, now)
    assert last.tls_secret["tls.crt"] == after.tls_secret["tls.crt"]
    assert not verifies(last, issued, now), "whoever had the key that got lost is a stranger now"
    at_once = make(Certificates({}, {}), now)
    assert not verifies(at_once, last, now)


@pytest.mark.parametrize("lost", ["half written", "due", "restored"])
def test_old_and_new_certificates_stay_compatible_after_ca_loss(lost: str) -> None:
    issued = make(None, START)
    now = START + (LEAF_LIFE * 0.9 if lost == "due" else timedelta(days=40))
    present = make(Certificates({}, issued.tls_secret), now)
    if lost == "half written":  # the operator stopped between writing the two Secrets
        present = make(Certificates(present.ca_secret, issued.tls_secret), now)
    elif lost == "restored":
        for _ in range(3):
            now += OVERLAP + timedelta(minutes=6)
            issued, present = present, make(present, now)
        old = make(None, START)
        present = make(Certificates(old.ca_secret, issued.tls_secret), now)
    assert verifies(issued, present, now)
    assert verifies(present, issued, now)
    now += OVERLAP + timedelta(minutes=6)
    after = make(present, now)
    assert verifies(present, after, now)
    assert verifies(after, present, now)


def test_ca_that_is_not_yet_valid_is_replaced_at_once() -> None:
    issued = make(None, START + timedelta(days=30))
    after = make(issued, START)
    assert verifies(after, after, START)
    later = START + timedelta(days=31)
    assert verifies(after, issued, later), "who has not got the new one yet"
    assert make(after, START + OVERLAP / 2) is after


def test_expired_ca_is_replaced() -> None:
    issued = make(None, START)
    now = START + 2 * CA_LIFE
    after = make(issued, now)
    assert verifies(after, after, now)
