"""Routine changes to a running cluster: its servers, candidates, users and passwords."""
