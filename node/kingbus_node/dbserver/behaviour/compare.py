"""Lists the differences in behaviour between the source and a copy. This module is pure."""

import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.behaviour.carry import carry_statement, option_line
from kingbus_node.dbserver.behaviour.read import ACCOUNTS_TABLE
from kingbus_node.dbserver.behaviour.variables import (
    FIXED_AT_INITIALIZATION,
    IMPLIED,
    LENIENT,
    OF_NEW_FEATURES,
    common_name,
    may_differ,
    needs_restart,
)
from kingbus_node.dbserver.dialect import Dialect, quote, quote_name
from kingbus_node.store.behaviour import Behaviour, Kind
from kingbus_node.util.problems import Text

SYSTEM_TABLES: Final = "system_tables"
"""The name of the difference that stands for all that could not be read."""

_BUILT_IN: Final = "(built-in)"
_FIRST: Final = ("character_set_collations", "default_collation_for_utf8mb4", "character_set_server")
"""Setting one of these changes collation_server."""
_LAST: Final = ("validate_password.length", "validate_password_length", "simple_password_check_minimal_length")
"""A server keeps these above the sum of other variables."""
_RESTRICTING: Final = re.compile(r"password|rewrite|firewall|connection_control")
"""The plugins and components that refuse or change statements. Any other does no harm if only the copy has it."""


@dataclass(frozen=True, slots=True)
class Difference:
    """One thing in which a copy may answer differently from the source."""

    name: str
    """The name by which a user accepts it."""
    fact: str
    """A phrase that follows the copy's address."""
    value: str = ""
    """The source's value, in a form that the copy can take."""
    own_value: str = ""
    kind: Kind = Kind.SETTING
    is_settable: bool = False
    """Whether SET GLOBAL can make it equal now."""
    is_unknown: bool = False
    """Whether one of the servers could not be asked."""
    option: str = ""
    """The line for the copy's my.cnf that makes it equal, if there is one."""
    statement: str = ""
    """The statement that makes it equal, if the record of the source has all that it needs."""
    remedy: str = ""
    """The remedy in words, if it is neither an option nor a statement."""

    @property
    def may_stop_replication(self) -> bool:
        """Whether the source's value makes a replica refuse statements that the source ran under another value.
        A server gets such a value only when it no longer replicates.
        """
        return self.value != LENIENT.get(self.name, self.value)

    def describe(self) -> str:
        """Return a phrase that follows the copy's address, with the remedy."""
        if self.remedy:
            return f"{self.fact} ({self.remedy})"
        if self.statement:
            unlogged = "" if self.kind is Kind.SETTING else "SET sql_log_bin = 0; "
            return f"{self.fact} (run there: {unlogged}{self.statement})"
        return f"{self.fact} (restart it with this line in my.cnf: {self.option})" if self.option else self.fact


def compare_behaviour(source: Behaviour, copy: Behaviour, accepted: Collection[str] = ()) -> list[Difference]:
    """Return the differences whose names are not `accepted`, in an order in which they can be removed."""
    found = (
        *_compare_objects(source, copy),
        *_compare_time_zones(source, copy),
        *_compare_settings(source, copy),
        *_compare_logins(source, copy),
        *_unread(source, copy),
    )
    names = {common_name(name) for name in accepted}
    return [difference for difference in found if common_name(difference.name) not in names]


def describe_obstacles(differences: Iterable[Difference]) -> Text:
    """Return a phrase on the differences that are not settable, to follow the copy's address; '' if there are none."""
    obstacles = [difference for difference in differences if not difference.is_settable]
    if not obstacles:
        return ""
    names = ", ".join(dict.fromkeys(obstacle.name for obstacle in obstacles))
    facts = "; it ".join(obstacle.describe() for obstacle in obstacles)
    return f"{facts}; if that is deliberate, add {names} to source.failover.accept_differences"


def _compare_settings(source: Behaviour, copy: Behaviour) -> Iterator[Difference]:
    dialect = Dialect.of(copy.version)
    names = (source.settings.keys() | copy.settings.keys()) - {"time_zone", "skip_name_resolve"}
    for name in sorted(names, key=lambda name: (name not in _FIRST, name in _LAST, name == "collation_server", name)):
        value, own = (server.settings.get(name, IMPLIED.get(name)) for server in (source, copy))
        if value == own or may_differ(name):  # an earlier release may have recorded more
            continue
        if value is not None and name in copy.settings:
            yield _setting(dialect, name, value, copy.settings[name])
        elif name in IMPLIED or not _may_be_absent(name, source, copy):
            has = f"has {name} = {quote(own or '')}, a setting that the source lacks"
            lacks = f"lacks the setting {name}, which is {quote(value or '')} on the source"
            yield Difference(name, has if value is None else lacks, value or "", own or "")


def _setting(dialect: Dialect, name: str, value: str, own: str) -> Difference:
    fact = f"has {name} = {quote(own)} instead of {quote(value)}"
    if name in FIXED_AT_INITIALIZATION:
        remedy = f"initialize it again with this line in my.cnf: {option_line(name, value)}"
        return Difference(name, fact, value, own, remedy=remedy)
    if value == _BUILT_IN:  # as an option, it would name a file that does not exist
        return Difference(name, fact, value, own, remedy=f"restart it without {name} in my.cnf")
    is_settable = not needs_restart(dialect, name, own)
    return Difference(
        name,
        fact,
        value,
        own,
        is_settable=is_settable,
        option=option_line(name, value),
        statement=carry_statement(dialect, name, value) if is_settable else "",
    )


def _may_be_absent(name: str, source: Behaviour, copy: Behaviour) -> bool:
    """Return whether it does not matter, or is reported as a missing plugin, that only one server has a variable."""
    owner = source if name in source.settings else copy
    extensions = (*owner.of_kind(Kind.PLUGIN), *owner.of_kind(Kind.COMPONENT), *owner.of_kind(Kind.AUTHENTICATION))
    # Within a series, a variable is added only with a default that changes nothing.
    is_patch = Dialect.of(source.version).series == Dialect.of(copy.version).series and source.version != copy.version
    return name in OF_NEW_FEATURES or name.startswith(extensions) or is_patch


def _compare_time_zones(source: Behaviour, copy: Behaviour) -> Iterator[Difference]:
    """Compare the zones by their offsets where one is SYSTEM, which has no name that a server would take."""
    value, own = source.settings.get("time_zone", ""), copy.settings.get("time_zone", "")
    offsets, own_offsets = source.offsets.get("time_zone", ""), copy.offsets.get("time_zone", "")
    if offsets == own_offsets and ("SYSTEM" in (value, own) or value.lower() == own.lower() or offsets == "+00:00"):
        return
    if value == "SYSTEM" and offsets != copy.offsets.get("system_time_zone"):
        if " " in offsets:
            seasons = " and ".join(dict.fromkeys(offsets.split()))
            fact = f"has another time_zone than the source, whose system time zone changes between {seasons}"
            remedy = "restart it with the source's zone in TZ, and without default_time_zone"
            yield Difference("time_zone", fact, value, own, remedy=remedy)
            return
        value = offsets
    yield _setting(Dialect.of(copy.version), "time_zone", value, own)


def _compare_objects(source: Behaviour, copy: Behaviour) -> Iterator[Difference]:
    tables = {Kind.COMPONENT: "mysql.component", Kind.FUNCTION: "mysql.func", Kind.SERVER: "mysql.servers"}
    for kind in (Kind.PLUGIN, Kind.COMPONENT, Kind.FUNCTION, Kind.REFERENCE_SYSTEM, Kind.SERVER):
        if tables.get(kind) in (*source.unread, *copy.unread):
            continue
        wanted, present = source.of_kind(kind), copy.of_kind(kind)
        is_extension = kind in (Kind.PLUGIN, Kind.COMPONENT)
        for name, value in sorted(wanted.items()):
            if name not in present:
                yield _missing_object(kind, name, value)
            elif present[name] != value and not is_extension:
                fact = f"has another definition of the {kind} {name}"
                yield Difference(name, fact, value, present[name], kind, remedy="define it as on the source")
        for name in sorted(present.keys() - wanted.keys()):
            if is_extension and _RESTRICTING.search(name):
                what = f"PLUGIN {name}" if kind is Kind.PLUGIN else f"COMPONENT {quote(present[name])}"
                fact = f"has the {kind} {name}, which the source lacks"
                yield Difference(name, fact, "", present[name], kind, remedy=f"run there: UNINSTALL {what}")


def _missing_object(kind: Kind, name: str, value: str, fact: str = "") -> Difference:
    fact = fact or f"lacks the {kind} {name}"
    match kind:
        case Kind.PLUGIN | Kind.AUTHENTICATION if not value:  # it is built in
            return Difference(name, fact, kind=kind, option=option_line(name, "ON"))
        case Kind.PLUGIN | Kind.AUTHENTICATION:
            statement = f"INSTALL PLUGIN {quote_name(name)} SONAME {quote(value)}"
        case Kind.COMPONENT:
            statement = f"INSTALL COMPONENT {quote(value)}"
        case Kind.FUNCTION:
            aggregate, returns, rest = value.partition("RETURNS")
            statement = f"CREATE {aggregate}FUNCTION {quote_name(name)} {returns}{rest}"
        case _:
            remedy = "create it there as on the source, after SET sql_log_bin = 0"
            return Difference(name, fact, value, kind=kind, remedy=remedy)
    return Difference(name, fact, value, kind=kind, statement=statement)


def _compare_logins(source: Behaviour, copy: Behaviour) -> Iterator[Difference]:
    """Yield the reasons why accounts that can log in to the source could not log in to the copy."""
    dialect = Dialect.of(copy.version)
    plugins, own_plugins = source.of_kind(Kind.AUTHENTICATION), copy.of_kind(Kind.AUTHENTICATION)
    for plugin, accounts in sorted(source.logins.items()):
        if plugin in own_plugins:
            continue
        fact = f"lacks the authentication plugin {plugin}, so {accounts} could not log in"
        if plugin in dialect.removed_plugins:
            remedy = "on the source, give each a new password with ALTER USER … IDENTIFIED WITH caching_sha2_password"
            yield Difference(plugin, fact, kind=Kind.AUTHENTICATION, remedy=remedy)
        else:
            yield _missing_object(Kind.AUTHENTICATION, plugin, plugins.get(plugin, ""), fact)
    name = "skip_name_resolve"
    if source.named_hosts and (source.settings.get(name), copy.settings.get(name)) == ("OFF", "ON"):
        fact = f"has {name} = 'ON', so {source.named_hosts} could not log in"
        yield Difference(name, fact, "OFF", "ON", option=option_line(name, "OFF"))


def _unread(source: Behaviour, copy: Behaviour) -> Iterator[Difference]:
    own = [table for table in copy.unread if table != ACCOUNTS_TABLE]  # only the source's accounts are looked at
    if tables := source.unread or own:
        where = "on the source" if source.unread else "there"
        fact = f"cannot be compared with the source in full, because Kingbus may not read {', '.join(tables)} {where}"
        yield Difference(SYSTEM_TABLES, fact, is_unknown=True, remedy="grant its account SELECT on them")
