"""Kingbus nodes and clusters as local processes, for the demo and the tests."""
