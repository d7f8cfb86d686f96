"""The ``--defaults-file FILE`` option of the commands that log in to a server with the DBA's account."""

from __future__ import annotations

from pathlib import Path

import click

defaults_file_option = click.option(
    "--defaults-file",
    metavar="FILE",
    type=click.Path(dir_okay=False, path_type=Path),
    help="A MySQL option file with the user, password and TLS options in [client]. By default, ~/.my.cnf.",
)
"""Passes the file, or None, to the command as ``defaults_file``, which `provision.login.Login.read` takes."""
