"""The ways in which the accounts of a user name authenticate."""

import json
from collections.abc import Iterator
from dataclasses import dataclass

from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.password_hashes import StoredPassword
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.standby_accounts import own_hosts
from kingbus_node.wire.auth import Plugin


@dataclass(frozen=True, slots=True)
class Credentials:
    """An account, and its `methods`: on MySQL the primary and any secondary password, on MariaDB the alternatives.

    `admits_here`: the account applies to this machine, and needs no client certificate.
    """

    user: str
    host: str
    methods: tuple[StoredPassword, ...]
    admits_here: bool

    @property
    def name(self) -> str:
        """The account as SQL."""
        return f"{quote(self.user)}@{quote(self.host)}"

    @property
    def plugins(self) -> frozenset[str]:
        return frozenset(method.plugin for method in self.methods)

    def method_for(self, password: bytes) -> StoredPassword | None:
        return next((method for method in self.methods if method.matches(password)), None)


def read_credentials(server: Queries, user: str) -> list[Credentials]:
    """Return the accounts with this user name. Raises ServerError."""
    dialect = server.dialect
    where = f"WHERE User = {quote(user)}"
    stored = "authentication_string"
    second = "NULL"
    if dialect.is_mariadb:
        stored = "IF(authentication_string = '', Password, authentication_string)"
    elif dialect.has_second_password:
        second = "User_attributes ->> '$.additional_password'"
    is_here = "SUBSTRING_INDEX(USER(), '@', -1) LIKE CONVERT(Host USING utf8) AND ssl_type IN ('', 'ANY')"
    rows = server.query(f"SELECT Host, {is_here}, plugin, HEX({stored}), HEX({second}) FROM mysql.user {where}")
    has_alternatives = dialect.is_mariadb and dialect.has_second_password
    attributes = server.query(f"SELECT Host, Priv FROM mysql.global_priv {where}") if has_alternatives else ()
    alternatives = {host: tuple(_alternatives(str(text))) for host, text in attributes}
    found = []
    for host, admits_here, plugin, *hashes in rows:
        passwords = (StoredPassword(plugin or Plugin.NATIVE, bytes.fromhex(one)) for one in hashes if one is not None)
        found.append(Credentials(user, str(host), alternatives.get(host) or tuple(passwords), admits_here == "1"))
    return found


def read_own_credentials(server: Queries, user: str) -> list[Credentials]:
    """Return those of a user's accounts that may be the cluster's. Raises ServerError."""
    accounts = read_credentials(server, user)
    hosts = own_hosts([account.host for account in accounts])
    return [account for account in accounts if account.host in hosts]


def _alternatives(attributes: str) -> Iterator[StoredPassword]:
    """Yield the methods in a row of mysql.global_priv. An empty item stands for the one at the top level."""
    top = json.loads(attributes)
    for item in top.get("auth_or", ()):
        method = item or top
        yield StoredPassword(method.get("plugin") or Plugin.NATIVE, method.get("authentication_string", "").encode())
