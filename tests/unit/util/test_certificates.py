"""Finding the earliest certificate expiry that needs an administrator's attention."""

import time
from pathlib import Path

import pytest
from support.clusters.certificates import Authority

from kingbus_node.util import certificates


def test_short_lived_certificate_is_reported_only_if_renewal_is_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = time.time()
    # issued a day ago, valid for one more day
    files = [Authority(tmp_path).issue("node", ["a"]).cert, tmp_path / "none"]
    assert certificates.earliest_expiry(files) is None
    monkeypatch.setattr(time, "time", lambda: now + 15 * 3600)
    assert certificates.earliest_expiry(files) == pytest.approx(now + 86400, abs=60)


def test_long_lived_certificate_expiry_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(certificates, "_SHORT", 0)
    authority = Authority(tmp_path)
    files = [authority.issue(name, ["a"]).cert for name in ("one", "two")]
    assert certificates.earliest_expiry(files) == pytest.approx(time.time() + 86400, abs=60)
    assert certificates.earliest_expiry([]) is None
