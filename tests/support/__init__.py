"""Helpers that tests, stress runs and benchmarks share."""
