"""Kingbus: a replica to one MySQL or MariaDB source, a source to many replicas."""

__version__ = "0.7.0"
