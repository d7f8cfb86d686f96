"""Whether an account may manage a server, and which provider runs the server."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.grants import Grants, read_grants
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.queries import Queries


class Provider(StrEnum):
    """A provider, by its name in messages. It chooses words: what can be done follows from the privileges."""

    RDS = "Amazon RDS"
    AURORA = "Amazon Aurora"
    CLOUD_SQL = "Cloud SQL"
    AZURE = "Azure Database for MySQL"


_OWN_VARIABLES: Final = {
    "aurora_version": Provider.AURORA,
    "cloudsql_iam_authentication": Provider.CLOUD_SQL,
    "azure_server_name": Provider.AZURE,
}
_RDS_DIRECTORY: Final = "/rdsdbbin/"  # Aurora has it too


@dataclass(frozen=True, slots=True)
class Management:
    """The rights of an account over a server. A provider gives them to no customer. `provider` is None for a server
    that is not recognized as a provider's, which it may still be.
    """

    may_change_settings: bool
    may_change_replication: bool
    provider: Provider | None

    @property
    def may_manage(self) -> bool:
        """Whether the account can fence and promote the server, or load a backup into it."""
        return self.may_change_settings and self.may_change_replication


def read_management(server: Queries) -> Management:
    """Return the rights of the session's account, with its active roles."""
    grants = read_grants(server)
    dialect = server.dialect
    may_change_replication = grants.has(dialect.replica_admin_privilege) or (
        dialect.super_implies_others and grants.has("SUPER")
    )
    return Management(may_change_settings(grants, dialect), may_change_replication, read_provider(server))


def may_change_settings(grants: Grants, dialect: Dialect) -> bool:
    """Return whether the privileges allow SET GLOBAL."""
    return grants.has("SUPER") or (dialect.has_dynamic_privileges and grants.has("SYSTEM_VARIABLES_ADMIN"))


def read_provider(server: Queries) -> Provider | None:
    """Return the provider that runs the server, if it is a known one. This needs no privilege."""
    variables = read_variables(server, (*_OWN_VARIABLES, "basedir"))
    known = next((provider for name, provider in _OWN_VARIABLES.items() if name in variables), None)
    return known or (Provider.RDS if _RDS_DIRECTORY in variables.get("basedir", "") else None)
