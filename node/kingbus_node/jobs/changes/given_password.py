"""Reads a password that the user has chosen for ``kingbus users add`` or ``kingbus passwords rotate``."""

from pathlib import Path
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.util import text_files

_MAX_BYTES: Final = 255  # as `serve.users` takes them


def read_given_password(file: Path) -> bytes:
    """Return the password in a file. Raises OperationError for one that is unlikely to be meant, or to work."""
    try:
        password = text_files.read_password(file)
        text = password.decode()
    except (OSError, ValueError) as error:
        # An OSError says why the file cannot be read. A ValueError comes from decoding it.
        why = getattr(error, "strerror", "not text in UTF-8")
        raise OperationError(f"{file}: expected a text file with the password", Reason.FILE, cause=why) from None
    if problem := _why_unusable(password, text):
        raise OperationError(f"the password in {file} {problem}", Reason.FILE, advice="Correct it")
    return password


def _why_unusable(password: bytes, text: str) -> str:
    """Return what is wrong with a password, which reads as `text`, or ''."""
    if len(password) > _MAX_BYTES:
        return f"is longer than {_MAX_BYTES} bytes"
    if hint := text_files.password_hint(password):
        return hint
    if not text.isprintable():
        return "contains a control character"
    return ""
