"""Manifest comparison treats resource quantities as numbers, and digests that look like numbers as text."""

from hypothesis import given
from hypothesis import strategies as st

from kingbus_operator.api.quantity import same_quantity
from kingbus_operator.api.types import Json
from kingbus_operator.planning.difference import differences


def annotated(value: str) -> Json:
    return {"metadata": {"annotations": {"kingbus.io/applied": value}}}


def test_digest_that_looks_like_number_is_compared_as_text() -> None:
    """One digest in a few thousand looks like a number, and parsing it would fail every reconcile."""
    assert differences(annotated("893e860894220588"), annotated("12"))
    assert differences(annotated("1000000000000000"), annotated("1000000000000e00"))
    assert not differences(annotated("893e860894220588"), annotated("893e860894220588"))


def test_resource_quantities_are_compared_as_numbers() -> None:
    def container(memory: str) -> Json:
        return {"containers": [{"resources": {"requests": {"memory": memory}}}]}

    assert not differences(container("1024Mi"), container("1Gi"))
    assert differences(container("1Mi"), container("1Gi"))


@given(st.from_regex(r"[0-9]{1,9}e[0-9]{6,14}", fullmatch=True))
def test_huge_exponent_does_not_break_comparison(digest: str) -> None:
    assert same_quantity(digest, digest) in (True, False)
    assert not differences(annotated(digest), annotated(digest))
