"""A fixture that puts objects of any bucket into cold storage, in the test's own process. Tests import it."""

import pytest

from kingbus_node.archive.bucket import Bucket, ColdObjectError


@pytest.fixture
def cold(monkeypatch):
    """Return the set of names that cannot be read."""
    names, read = set(), Bucket.read

    def read_unless_cold(bucket, name, end):
        if name in names:
            raise ColdObjectError(bucket.url, name)
        return read(bucket, name, end)

    monkeypatch.setattr(Bucket, "read", read_unless_cold)
    monkeypatch.setattr(Bucket, "has_cold_classes", True)
    return names
