"""The options and parameter types that several commands share."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

import click

_Command = TypeVar("_Command", bound=Callable[..., object])

FILE: Final = click.Path(dir_okay=False, path_type=Path)
DIR: Final = click.Path(file_okay=False, path_type=Path)

archive_option = click.option(
    "--archive", metavar="NAME", help="The archive's name, if archive.url holds those of several clusters."
)
defaults_file_option = click.option(
    "--defaults-file",
    metavar="FILE",
    type=FILE,
    help="A MySQL option file with the user, password and TLS options in [client]. By default, ~/.my.cnf.",
)
"""Passes the file, or None, to the command as ``defaults_file``, which `provision.login.Login.read` takes."""


def config_option(
    description: str = "The node's YAML configuration file (see docs/configuration.md).",
) -> Callable[[_Command], _Command]:
    """Return a decorator that passes the file to the command as ``path``."""
    return click.option("--config", "path", required=True, metavar="FILE", type=FILE, help=description)


archive_config_option = config_option("A node's configuration file, for its archive settings.")
