"""Searches binlogs for the transactions that changed certain tables. It runs in the CLI's process, never in a node."""
