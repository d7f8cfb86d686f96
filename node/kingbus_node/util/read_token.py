"""The names under which ``kingbus setup`` and the operator keep the read-only token."""

from typing import Final

READ_TOKEN: Final = "read-token"
"""Its file beside the admin token's, and so also its key in the Secret ``<name>-admin``."""


def read_token_secret(cluster: str) -> str:
    """Return the name of the Secret that has only the read-only token and the CA's certificate."""
    return f"{cluster}-{READ_TOKEN}"
