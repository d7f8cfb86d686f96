"""Downloads binlog files to standard output or a directory, where each is ``<name>.part`` until complete and synced."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import BinaryIO, Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.output import printable
from kingbus_node.cli.spinner import byte_progress
from kingbus_node.util.files import DIRECTORY_MODE, FILE_MODE, exists, whole_file

_CHUNK: Final = 1 << 20

_OpenOutput = Callable[[str], AbstractContextManager[BinaryIO]]


def to_directory(client: AdminClient, sizes: Mapping[str, int], dest: str, *, overwrite: bool) -> int:
    """Download the files in `sizes` (name to length) into `dest`, and return the number of bytes copied.
    Without `overwrite`, nothing is downloaded if one of the files exists.
    """
    target = Path(dest)
    for name in sizes:
        if name in ("", ".", "..") or "/" in name or "\0" in name:
            raise click.ClickException(
                f"the node at {client.url} sent the unsafe file name {name!r}: export refused. Check that --admin "
                "names one of your Kingbus nodes"
            )
        if exists(target / name) and not overwrite:
            raise click.ClickException(f"{target / name} already exists: give --overwrite to replace it")
    try:
        target.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
        return _download(client, sizes, lambda name: whole_file(target / name, FILE_MODE, temporary=f"{name}.part"))
    except OSError as error:
        raise click.ClickException(f"cannot write to {target}: {error}") from error


def to_stream(client: AdminClient, sizes: Mapping[str, int], out: BinaryIO) -> None:
    """Write the files to `out` one after another. Each starts with its magic number, so a reader can split them."""
    _download(client, sizes, lambda _: nullcontext(out))
    out.flush()


def _download(client: AdminClient, sizes: Mapping[str, int], open_output: _OpenOutput) -> int:
    copied = 0
    with byte_progress() as progress:
        task = progress.add_task("", total=sum(sizes.values()))
        for name in sizes:
            progress.update(task, description=printable(name))
            with client.download_binlog(name, seconds=None) as read, open_output(name) as out:
                while chunk := read(_CHUNK):
                    out.write(chunk)
                    copied += len(chunk)
                    progress.advance(task, len(chunk))
    return copied
