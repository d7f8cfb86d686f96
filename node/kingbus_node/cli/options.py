"""The options and parameter types that several commands share."""

import functools
import math
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import click

from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.files import is_dir
from kingbus_node.util.units import UnitError, format_duration, parse_duration
lazy from kingbus_node.binlog.table_names import split_pattern

DIRECTORY: Final = "cluster"
_DIRECTORY_VARIABLE: Final = "KINGBUS_CLUSTER_DIR"

FILE: Final = click.Path(dir_okay=False, path_type=Path)
DIR: Final = click.Path(file_okay=False, path_type=Path)


def new_directory_option[Command: Callable[..., object]](purpose: str) -> Callable[[Command], Command]:
    """Return --to for a command that creates a directory, which must not take it from the environment."""
    return click.option(
        "--to", "directory", default=DIRECTORY, show_default=True, metavar="DIR", type=DIR, help=purpose
    )


directory_option = click.option(
    "--to",
    "directory",
    envvar=_DIRECTORY_VARIABLE,
    default=DIRECTORY,
    show_default=True,
    metavar="DIR",
    type=DIR,
    help="The directory with the cluster's configuration files, as written by `kingbus setup` (env "
    "KINGBUS_CLUSTER_DIR, which `. DIR/env` sets).",
)
"""For commands that change a running cluster."""
archive_option = click.option(
    "--archive",
    metavar="NAME",
    help="The name of the archive to use. Needed only if several clusters have stored archives at the same "
    "archive.url.",
)
cache_dir_option = click.option(
    "--cache-dir",
    metavar="DIR",
    type=DIR,
    help="The directory in which to cache binlogs downloaded from the archive. The archive.cache setting limits their "
    "size. By default, the system's temporary directory.",
)
defaults_file_option = click.option(
    "--defaults-file",
    metavar="FILE",
    type=FILE,
    help="A MySQL option file whose [client] section has the user, password and TLS options with which this command "
    "logs in to database servers. By default, ~/.my.cnf.",
)
"""Passes the file, or None, to the command as ``defaults_file``, which `dbserver.dba.login.Login.read` takes."""
backup_login_option = click.option(
    "--source-defaults-file",
    metavar="FILE",
    type=FILE,
    help="A MySQL option file with the user and password of an account in the backup, if they differ from those in "
    "--defaults-file. Restoring a clone replaces the server's accounts, so the command then logs in with this one.",
)


class ServerAddress(click.ParamType):  # type: ignore[type-arg]  # not generic in older versions of click
    """HOST:PORT, by default with MySQL's port."""

    name = "HOST:PORT"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> Address:
        try:
            return Address.parse(str(value), MYSQL_PORT)
        except ValueError as error:
            self.fail(str(error), param, ctx)


class Duration(click.ParamType):  # type: ignore[type-arg]
    """Seconds from a number, or from text such as 20s, as in a configuration file."""

    name = "DURATION"

    def __init__(self, minimum: float = 0, maximum: float = math.inf) -> None:
        self._minimum = minimum
        self._maximum = maximum

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            seconds = parse_duration(str(value))
        except UnitError as error:
            self.fail(str(error), param, ctx)
        if seconds < self._minimum:
            self.fail(f"expected at least {format_duration(self._minimum)}", param, ctx)
        if seconds > self._maximum:
            self.fail(f"expected at most {format_duration(self._maximum)}", param, ctx)
        return seconds


def all_of[Command: Callable[..., object]](*options: Callable[[Any], Any]) -> Callable[[Command], Command]:
    """Return one decorator that adds these options, in this order."""
    return lambda command: functools.reduce(lambda inner, option: option(inner), reversed(options), command)


def default_directory() -> Path:
    """Return the cluster's directory, for a command that is not given one."""
    return Path(os.environ.get(_DIRECTORY_VARIABLE) or DIRECTORY)


def _require_cluster(ctx: click.Context, param: click.Parameter, path: Path | None) -> Path | None:
    if path is None and not ctx.resilient_parsing and not is_dir(default_directory()):
        raise click.MissingParameter("Or run `. cluster/env`, which names the cluster's directory", ctx, param)
    return path


node_file_option = click.option(
    "--config",
    metavar="FILE",
    type=FILE,
    callback=_require_cluster,
    help="A node's configuration file, which says where the archive of binlogs and backups is stored. By default, the "
    "settings in the cluster's directory.",
)
"""Passes the file, or None, to the command as ``config``, which `job.with_job` takes."""


def table_option[Command: Callable[..., object]](
    purpose: str, flag: str = "--table", name: str = "tables"
) -> Callable[[Command], Command]:
    """Return a decorator that passes valid patterns to the command as `name`. `purpose` begins the help."""
    forms = "shop.orders, 'shop.*', or orders in any database. * is the only wildcard. Repeatable."
    return click.option(
        flag, name, metavar="PATTERN", multiple=True, callback=_check_patterns, help=f"{purpose}: {forms}"
    )


def _check_patterns(_context: click.Context, _option: click.Parameter, patterns: Sequence[str]) -> Sequence[str]:
    try:
        for pattern in patterns:
            split_pattern(pattern)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error
    return patterns
