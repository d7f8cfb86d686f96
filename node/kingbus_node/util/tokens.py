"""The admin token and the read-only token, each of which is the same on all nodes of a cluster."""

import threading
from collections.abc import Iterator
from pathlib import Path

from kingbus_node.util import text_files
from kingbus_node.util.reloading import Stamp, stamp
from kingbus_node.util.rotating import further_secrets


class TokenError(Exception):
    """The token file cannot be used. The message is meant for the administrator."""


def clean_token(text: str) -> str:
    """Return the token without byte order mark and outer white space. Raises ValueError, which does not quote the
    token, if an HTTP header cannot carry it.
    """
    token = text.removeprefix("\ufeff").strip()
    if any(character < " " and character != "\t" for character in token):
        raise ValueError("found several lines or a control character; keep only the token, on one line")
    return token


def read_token(path: Path) -> str:
    """Return the token in the file, which may be empty. Raises OSError, and ValueError as `clean_token` does."""
    return clean_token(text_files.read_text(path))


def authorization(token: str) -> str:
    """Return the Authorization header for `http.client`, which sends Latin-1 where a node expects UTF-8."""
    return f"Bearer {token}".encode(errors="surrogateescape").decode("latin-1")


def read_only_tokens(path: Path) -> list[str]:
    """Return the token in ``admin.read_token_file``, and those that are also valid while it is being changed. A file
    that is missing or empty grants no access, even during a change. Raises ``TokenError`` if a file is unusable.
    """
    try:
        token = read_token(path)
        return [token, *further_secrets(path, read_token)] if token else []
    except FileNotFoundError:
        return []
    except (OSError, ValueError) as error:
        raise TokenError(f"admin.read_token_file {path}: expected a text file with the token in it: {error}") from error


class TokenFile:
    """The admin token in a file, reloaded when the file changes. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._known: tuple[Stamp, str] | None = None

    def read(self) -> str:
        """Return the current token. Raises ``TokenError`` if the file is unreadable or empty."""
        try:
            found = stamp((self._path,))
            with self._lock:
                if self._known is None or self._known[0] != found:
                    self._known = (found, read_token(self._path))
                token = self._known[1]
        except (OSError, ValueError) as error:
            raise TokenError(
                f"admin.token_file {self._path}: expected a text file with the token in it: {error}"
            ) from error
        if not token:
            raise TokenError(f"admin.token_file {self._path}: expected a token in the file, found nothing")
        return token

    def accepted(self) -> Iterator[str]:
        """Yield the current token, and then those that are also valid while it is being changed. Raises like `read`."""
        yield self.read()
        try:
            yield from further_secrets(self._path, read_token)
        except (OSError, ValueError) as error:
            raise TokenError(f"a file for the change of admin.token_file {self._path} is unusable: {error}") from error
