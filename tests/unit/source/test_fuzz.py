"""For any corrupt stream, the reader raises a clear error and writes no wrong bytes to the log."""

from unittest import mock

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from unit.source.harness import FLAVORS, SEMI_SYNC, Harness, assert_holds
from unit.source.source_model import SourceModel, chunks_of, small_source

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.client import framing
from kingbus_node.dbserver.errors import Disconnected, ServerError


def is_prefix(harness: Harness, origin: SourceModel) -> bool:
    """Return whether everything in the log matches the source at the same position."""
    files = {file.name: file.bytes for file in origin.files}
    return all(files.get(name, b"").startswith(data) for name, data in harness.log.files().items())


@pytest.mark.fuzz
@SEMI_SYNC
@given(garbage=st.binary(max_size=600), after=st.integers(0, 2000), portion=st.integers(1, 400))
def test_garbage_after_any_byte_is_a_clear_error(semi_sync: bool, garbage: bytes, after: int, portion: int) -> None:
    origin, harness = small_source(Flavor.MYSQL), Harness(entry_bytes=400)
    error = harness.session(
        origin, semi_sync=semi_sync, chunks=chunks_of(portion), corrupt=lambda data: data[:after] + garbage
    )
    assert isinstance(error, ServerError)
    assert str(error)
    assert is_prefix(harness, origin)
    assert isinstance(harness.session(origin, semi_sync=semi_sync), Disconnected)
    assert_holds(harness, origin)


@pytest.mark.fuzz
@FLAVORS
@example(
    changes=[(808, 1)], semi_sync=False, big=False, portion=3000
)  # the server version in a FORMAT_DESCRIPTION: one without checksums
@given(
    changes=st.lists(st.tuples(st.integers(0, 3000), st.integers(1, 255)), min_size=1, max_size=4),
    semi_sync=st.booleans(),
    big=st.booleans(),
    portion=st.integers(1, 1500),
)
def test_changed_bytes_never_reach_the_log(
    flavor: Flavor, changes: list[tuple[int, int]], semi_sync: bool, big: bool, portion: int
) -> None:
    def corrupt(data: bytes) -> bytes:
        changed = bytearray(data)
        for at, bits in changes:
            changed[at % len(changed)] ^= bits
        return bytes(changed)

    origin, harness = small_source(flavor), Harness(entry_bytes=400)
    # Large events are checksummed on arrival, small ones after each read.
    with mock.patch.object(framing, "EARLY_CRC_FROM", 1 if big else framing.EARLY_CRC_FROM):
        assert isinstance(
            harness.session(origin, semi_sync=semi_sync, corrupt=corrupt, chunks=chunks_of(portion)), ServerError
        )
        assert is_prefix(harness, origin)
        assert isinstance(harness.session(origin, chunks=chunks_of(portion)), Disconnected)
    assert_holds(harness, origin)


@pytest.mark.fuzz
@FLAVORS
@given(
    changes=st.lists(st.tuples(st.integers(0, 3000), st.integers(1, 255)), min_size=1, max_size=4),
    semi_sync=st.booleans(),
)
def test_corruption_without_checksums_raises_only_source_errors(
    flavor: Flavor, changes: list[tuple[int, int]], semi_sync: bool
) -> None:
    def corrupt(data: bytes) -> bytes:
        changed = bytearray(data)
        for at, bits in changes:
            changed[at % len(changed)] ^= bits
        return bytes(changed)

    origin = small_source(flavor, checksum=False)
    assert isinstance(Harness().session(origin, semi_sync=semi_sync, corrupt=corrupt), ServerError)


@pytest.mark.fuzz
@FLAVORS
@given(
    low=st.integers(0, 3000),
    count=st.integers(1, 300),
    again=st.booleans(),
)
def test_dropped_or_repeated_bytes_never_reach_the_log(flavor: Flavor, low: int, count: int, again: bool) -> None:
    def corrupt(data: bytes) -> bytes:
        return data[: low + count] + data[low:] if again else data[:low] + data[low + count :]

    origin, harness = small_source(flavor), Harness()
    assert isinstance(harness.session(origin, corrupt=corrupt), ServerError)
    assert is_prefix(harness, origin)
    assert isinstance(harness.session(origin), Disconnected)
    assert_holds(harness, origin)
