"""Downloads binlog files to standard output or a directory, where each is ``<name>.part`` until complete and synced."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import BinaryIO, Final

import click
from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn

from kingbus_node.cli.client import AdminClient
from kingbus_node.cli.output import printable

_CHUNK: Final = 1 << 20

PathOf = Callable[[str], str]


def to_directory(client: AdminClient, sizes: Mapping[str, int], dest: str, path_of: PathOf, *, overwrite: bool) -> int:
    """Download the files in `sizes` (name to length) into `dest`, and return the number of bytes copied.
    Without `overwrite`, nothing is downloaded if one of the files exists.
    """
    target = Path(dest)
    for name in sizes:
        if name in ("", ".", "..") or "/" in name or "\0" in name:
            raise click.ClickException(f"the node at {client.url} sent the unsafe file name {name!r}: export refused")
        if (target / name).exists() and not overwrite:
            raise click.ClickException(f"{target / name} already exists: give --overwrite to replace it")
    try:
        target.mkdir(parents=True, exist_ok=True)
        with _progress() as progress:
            task = progress.add_task("export", total=sum(sizes.values()))
            copied = 0
            for name in sizes:
                progress.update(task, description=printable(name))
                copied += _copy(client, path_of(name), target / name, lambda n: progress.advance(task, n))
    except OSError as error:
        raise click.ClickException(f"cannot write to {target}: {error}") from error
    return copied


def to_stream(client: AdminClient, sizes: Mapping[str, int], out: BinaryIO, path_of: PathOf) -> None:
    """Write the files to `out` one after another. Each starts with its magic number, so a reader can split them."""
    with _progress() as progress:
        task = progress.add_task("export", total=sum(sizes.values()))
        for name in sizes:
            progress.update(task, description=printable(name))
            with client.stream(path_of(name)) as read:
                while chunk := read(_CHUNK):
                    out.write(chunk)
                    progress.advance(task, len(chunk))
    out.flush()


def _copy(client: AdminClient, path: str, target: Path, advance: Callable[[int], None]) -> int:
    part = target.with_name(target.name + ".part")
    copied = 0
    try:
        with client.stream(path) as read, part.open("wb") as out:
            while chunk := read(_CHUNK):
                out.write(chunk)
                copied += len(chunk)
                advance(len(chunk))
            out.flush()
            os.fsync(out.fileno())
        part.replace(target)
    finally:
        part.unlink(missing_ok=True)
    return copied


def _progress() -> Progress:
    """Return a progress bar on standard error, which is shown only on a terminal."""
    console = Console(stderr=True)
    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        DownloadColumn(binary_units=True),
        TransferSpeedColumn(),
        TimeRemainingColumn(),
    )
    return Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
