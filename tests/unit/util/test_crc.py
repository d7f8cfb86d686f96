"""The checksum equals zlib's, whichever implementation computes it."""

import importlib
import sys
import zlib

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.util import crc


def test_isal_implementation_is_used() -> None:
    assert crc.crc32.__module__ == "isal.isal_zlib"


@given(st.binary(max_size=600), st.integers(0, 600), st.integers(0, 2**32 - 1))
def test_crc32_matches_zlib_whole_and_incrementally(data: bytes, cut: int, start: int) -> None:
    assert crc.crc32(data, start) == zlib.crc32(data, start)
    assert crc.crc32(memoryview(data)[cut:], crc.crc32(data[:cut])) == zlib.crc32(data)


@given(st.binary(max_size=600), st.integers(0, 600))
def test_combine_gives_the_crc_of_the_concatenation(data: bytes, cut: int) -> None:
    assert crc.crc32_combine(zlib.crc32(data[:cut]), zlib.crc32(data[cut:]), len(data[cut:])) == zlib.crc32(data)


@pytest.mark.parametrize("size", [65_536, 200_000, 16_777_215, 16_777_217])
def test_crc32_matches_zlib_for_large_inputs(size: int) -> None:
    data = np.random.default_rng(size).bytes(size)
    assert crc.crc32(data) == zlib.crc32(data)
    assert crc.crc32(memoryview(data)[3:]) == zlib.crc32(data[3:])


def test_crc32_falls_back_to_zlib_without_isal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "isal.isal_zlib", None)
    try:
        assert importlib.reload(crc).crc32 is zlib.crc32
        assert crc.crc32_combine is zlib.crc32_combine
    finally:
        monkeypatch.undo()
        importlib.reload(crc)
