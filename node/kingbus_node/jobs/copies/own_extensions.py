"""Keeps the plugins and components that were installed on a server, while a copy replaces the tables that register
them. Without them, a server whose options name their variables does not start again. Functions raise ServerError.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import new_variable, quote
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies.plugins import Plugin, install_components, install_or_register, loaded_plugins

_COMPONENTS: Final = "mysql.component"


class Component(NamedTuple):
    """A row of mysql.component. Groups are loaded in the order of their numbers."""

    id: int
    group: int
    urn: str


@dataclass(frozen=True, slots=True)
class Extensions:
    """The plugins, each with its library, and the components that a server loads when it starts. The field names are
    stored.
    """

    plugins: Mapping[str, str] = field(default_factory=dict)
    components: Sequence[Component] = ()

    def beyond(self, other: Extensions) -> Extensions:
        """Return those that `other` lacks. A semi-sync plugin is the same under its old and its new name."""
        plugins = set(map(new_variable, other.plugins))
        urns = {component.urn for component in other.components}
        return Extensions(
            {name: library for name, library in self.plugins.items() if new_variable(name) not in plugins},
            [component for component in self.components if component.urn not in urns],
        )

    @property
    def names(self) -> list[str]:
        return [*self.plugins, *(component.urn.removeprefix("file://") for component in self.components)]


def read_extensions(server: Queries) -> Extensions:
    """Return what the server's tables register. An interrupted load may have left it without them."""
    plugins = server.query("SELECT name, dl FROM mysql.plugin") if has_table(server, "mysql.plugin") else ()
    query = f"SELECT component_id, component_group_id, component_urn FROM {_COMPONENTS} ORDER BY 2, 1"
    components = server.query(query) if has_table(server, _COMPONENTS) else ()
    return Extensions(
        {str(name): str(library) for name, library in plugins},
        [Component(int(str(number)), int(str(group)), str(urn)) for number, group, urn in components],
    )


def register_again(session: DbaSession, own: Extensions) -> list[str]:
    """Register the server's `own` extensions, which are still loaded, beside those that a dump has registered. Return
    the names of those that the dump lacked.
    """
    copied = read_extensions(session)
    added = copied.beyond(own)
    statements = []
    # If the server has none of its own, the dump's table stays as it is.
    if own.plugins:
        plugins = ({**own.plugins, **added.plugins}).items()
        statements += _replace_rows("mysql.plugin", (f"{quote(name)}, {quote(library)}" for name, library in plugins))
    if own.components:
        # The running server knows its own by their numbers, so the copied ones get new numbers.
        last_id = max(one.id for one in own.components)
        last_group = max(one.group for one in own.components)
        moved = (Component(one.id + last_id, one.group + last_group, one.urn) for one in added.components)
        rows = (f"{one.id}, {one.group}, {quote(one.urn)}" for one in (*own.components, *moved))
        statements += _replace_rows(_COMPONENTS, rows)
    session.run(*statements)
    return own.beyond(copied).names


def _replace_rows(table: str, rows: Iterable[str]) -> list[str]:
    return [f"DELETE FROM {table}", f"INSERT INTO {table} VALUES {', '.join(f'({row})' for row in rows)}"]


def install_again(session: DbaSession, own: Extensions) -> list[str]:
    """Install those of its `own` extensions without which a server has restarted after a clone. Return their names."""
    # A plugin that the server's options load is present, although the copied table does not register it.
    lost = own.beyond(read_extensions(session)).beyond(Extensions(dict.fromkeys(loaded_plugins(session), "")))
    for name, library in lost.plugins.items():
        install_or_register(session, Plugin(name, library))
    for group in sorted({component.group for component in lost.components}):
        install_components(session, [component.urn for component in lost.components if component.group == group])
    return lost.names


def option_unknown_after_clone(recipient: DbaSession, copied: Extensions, known: Collection[str]) -> str:
    """Return a variable that the recipient's options set, and that it would not know with only the `copied`
    extensions; or ''. `known`: the donor's variables.
    """
    lost = read_extensions(recipient).beyond(copied)
    # The recipient loses no extension, or only the clone plugin, which the donor is about to get.
    if set(lost.names) <= {"clone"}:
        return ""
    options = recipient.query(
        "SELECT VARIABLE_NAME FROM performance_schema.variables_info "
        "WHERE VARIABLE_SOURCE NOT IN ('COMPILED', 'DYNAMIC', 'PERSISTED') AND VARIABLE_NAME NOT LIKE 'clone%'"
    )
    unknown = set(recipient.variables()).difference(known)
    return next((str(name) for (name,) in options if name in unknown), "")
