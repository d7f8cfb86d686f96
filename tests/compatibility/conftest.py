"""Assertion rewriting for the helper modules of this directory."""

import pytest

pytest.register_assert_rewrite("compatibility.commands", "compatibility.mixed_cluster", "compatibility.observe")
