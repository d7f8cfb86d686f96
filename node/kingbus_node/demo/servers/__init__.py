"""Throwaway MySQL and MariaDB servers, for the demo and the tests."""
