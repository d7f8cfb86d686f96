"""The further secrets that a node accepts while a password or the token is being changed.

They are in two hidden files beside the secret's own, which always holds the one to log in with. Both stay the same
throughout the change, so no order in which files arrive makes a node refuse either secret. Releases that do not know
these files ignore them, also in a directory of users.
"""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

_OLD: Final = ".rotating-old"
_NEW: Final = ".rotating-new"


class Companions(NamedTuple):
    old: Path
    new: Path


def companions(file: Path) -> Companions:
    """Return the files that hold the old and the new secret while that in `file` is being changed."""
    name = file.name if file.name.startswith(".") else f".{file.name}"  # a Secret's key cannot start with two dots
    return Companions(file.parent / f"{name}{_OLD}", file.parent / f"{name}{_NEW}")


def is_companion(name: str) -> bool:
    return name.endswith((_OLD, _NEW))


def further_secrets[Secret: (str, bytes)](file: Path, read: Callable[[Path], Secret]) -> Iterator[Secret]:
    """Yield the secrets in the `companions` of `file`. A missing or empty one has none. Raises what `read` does."""
    for companion in companions(file):
        with contextlib.suppress(FileNotFoundError):
            if (secret := read(companion)).strip():
                yield secret
