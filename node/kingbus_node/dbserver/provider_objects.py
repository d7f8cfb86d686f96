"""The names of the objects and accounts with which a provider runs its servers. This module is pure.

Nothing but their names tells them from the server's own. The names are from the providers' documentation, and from the
filters that the providers' own read replicas have.
"""

import re
from typing import Final

_PREFIXES: Final = "rds|aurora|az|cloudsql|lambda"
_OBJECT: Final = re.compile(rf"(ev_)?({_PREFIXES})_\w*|__\w*|heartbeat", re.ASCII)
_PATTERN: Final = re.compile(
    rf"mysql\.(({_PREFIXES})\\?_[\w\\%]*|\\_\\_[\w\\%]*|heartbeat|plugin)"
    r"|innodb\\?_memcache\.(cache\\?_policies|config\\?_options)",
    re.ASCII,
)
ANY_PROVIDER_TABLE: Final = (
    *(rf"mysql.{prefix}\_%" for prefix in _PREFIXES.split("|")),
    *(r"mysql.\_\_%", "mysql.heartbeat"),
)
"""The patterns for replicate_wild_ignore_table that match the tables of all providers."""
_ACCOUNT: Final = re.compile(
    r"rds(admin|repladmin\w*|proxyadmin|_superuser_role)|AWS_\w+_ACCESS|azure_superuser|cloudsql\w+"
)
PROVIDER_ACCOUNT_REGEXP: Final = f"^({_ACCOUNT.pattern})$".replace(r"\w", "[A-Za-z0-9_]")
"""The names of those accounts, for REGEXP in any release."""


def is_provider_object(database: str, name: str) -> bool:
    """Return whether a table, view or stored program is a provider's."""
    return database == "mysql" and _OBJECT.fullmatch(name) is not None


def is_provider_account(user: str) -> bool:
    """Return whether an account or role is a provider's, which changes it outside the binlog."""
    return _ACCOUNT.fullmatch(user) is not None


def table_pattern(name: str) -> str:
    """Return the pattern for replicate_wild_ignore_table that matches one table, given as DATABASE.TABLE."""
    return re.sub(r"[_%\\]", r"\\\g<0>", name)


def provider_patterns(kind: str, value: str) -> tuple[str, ...]:
    """Return a replication filter as patterns for replicate_wild_ignore_table, if it only keeps out a provider's
    tables; otherwise none. `kind` is a name such as Ignore_Table, in any case, and `value` is its list.
    """
    match kind.lower().removeprefix("replicate_"):
        case "ignore_table":
            patterns = tuple(map(table_pattern, value.split(",")))
        case "wild_ignore_table":
            patterns = tuple(value.split(","))
        case _:
            return ()
    return patterns if all(map(_PATTERN.fullmatch, patterns)) else ()
