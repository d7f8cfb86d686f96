"""The operator's decisions, `plan` and `status`. They are pure: no network, clock or randomness."""

from __future__ import annotations
