"""The benchmark's own exception."""


class BenchmarkError(Exception):
    """A measurement could not be taken, or would be invalid."""
