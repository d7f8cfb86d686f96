"""Clients that write to a source, for the demo and the tests."""
