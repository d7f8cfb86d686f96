"""Translates a command line of this machine into the one that means the same in a Job's pod."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
from click.core import ParameterSource

from kingbus_node.cli import main as kingbus
from kingbus_node.cli.times import parse_range
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.files import is_file

CONFIG_DIR: Final = "/etc/kingbus"
CONFIG: Final = f"{CONFIG_DIR}/config/kingbus.yaml"
LOGIN_DIR: Final = f"{CONFIG_DIR}/login"
LOGIN_FILES: Final = {
    "defaults_file": "my.cnf",
    "source_defaults_file": "source.cnf",
    "spare_defaults_file": "spare.cnf",
    "password_file": "password",
}
"""The options whose files go into the Job's Secret, with their keys there."""
OUTPUT: Final = b"\x01"
REPORT: Final = b"\x02"
"""The marks in a Job's log: see `in_pod`."""

_LOCAL_OPTIONS: Final = (
    "config", "directory", "save_dir", "cache_dir", "old_dir", "sql", "file", "command", "url", "token_file", "ca_file",
)  # fmt: skip
_SERVER_OPTIONS: Final = ("server", "into", "spare", "address", "donor", "against")


class Command(NamedTuple):
    """A parsed command. `values` has the options that were typed, by the names of its function's parameters."""

    path: Sequence[str]
    parameters: Mapping[str, click.Parameter]
    values: Mapping[str, Any]

    def with_values(self, **values: object) -> Command:
        """Add those of these options that the command has. None removes one."""
        merged = {**self.values, **{name: value for name, value in values.items() if name in self.parameters}}
        return self._replace(values={name: value for name, value in merged.items() if value is not None})

    @property
    def logs_in(self) -> bool:
        """Whether it needs the DBA's login."""
        return "defaults_file" in self.parameters

    def words(self) -> list[str]:
        """Spell the command, always in the same way."""
        return [*self.path, *(word for name in self.parameters if name in self.values for word in self._spell(name))]

    def _spell(self, name: str) -> Iterator[str]:
        parameter = self.parameters[name]
        value = self.values[name]
        option = max(parameter.opts, key=len)
        if isinstance(value, bool):
            yield from [option] if value else []
        else:
            prefix = f"{option}=" if isinstance(parameter, click.Option) else ""
            yield from (f"{prefix}{one}" for one in (value if isinstance(value, tuple | list) else [value]))

    def servers(self) -> list[Address]:
        """Return the servers that it names, beginning with the one that it works on. Raises ValueError."""
        return [Address.parse(str(self.values[name]), MYSQL_PORT) for name in _SERVER_OPTIONS if name in self.values]

    def find_local_option(self) -> str | None:
        """Return an option that names something on this machine."""
        names = [name for name in _LOCAL_OPTIONS if name in self.values]
        if self.path == ["restore"] and is_file(Path(self.values.get("backup", ""))):
            names.append("backup")
        return self.parameters[names[0]].opts[0] if names else None

    def for_pod(self) -> Command:
        """Name the pod's files, and fix the times, which the pod would read later and in another zone."""
        files = {name: f"{LOGIN_DIR}/{key}" for name, key in LOGIN_FILES.items() if name in self.values}
        times = parse_range(self.values.get("when"), self.values.get("until"))
        when, until = (None if at is None else datetime.fromtimestamp(at).astimezone().isoformat() for at in times)
        login = f"{LOGIN_DIR}/my.cnf" if self.logs_in else None
        return self.with_values(**files, when=when, until=until).with_values(defaults_file=login)


def parse(words: Sequence[str]) -> Command:
    """Parse a command as ``kingbus`` does, except that it needs no --config. Raises click.UsageError."""
    context = click.Context(kingbus, info_name="kubectl kingbus")
    rest = list(words)
    command: click.Command = kingbus
    while isinstance(command, click.Group):
        name, found, rest = command.resolve_command(context, rest)
        assert found is not None
        command = found
        context = click.Context(found, context, name)
    parameters = {str(one.name): one for one in command.params}
    context = command.make_context(context.info_name, [*rest], context.parent, default_map={"config": CONFIG})
    typed = [name for name in parameters if context.get_parameter_source(name) is ParameterSource.COMMANDLINE]
    return Command(words[: len(words) - len(rest)], parameters, {name: context.params[name] for name in typed})
