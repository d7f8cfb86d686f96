"""Finds the candidates that are connected, but could not log in again: see `serve.stale_logins`.

They do not protect the source, because the restart of one node would end their replication. Until then they have the
whole log, so nothing here keeps them from being promoted.
"""

from kingbus_node.api.replicas import StaleLogin
from kingbus_node.cluster.filtered_replicas import replica_id
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.observation import Observation
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest


def stale_login(seen: Observation, status: PolledServer) -> str | None:
    """Return the `StaleLogin` of a server's connection to the cluster, or None."""
    return seen.stale_logins.get(replica_id(status.identity.key))


def login_problems(seen: Observation) -> list[Text]:
    """Return a sentence for each candidate that can be promoted now, but could not reconnect."""
    return [
        Message(
            f"{endpoint} could not reconnect to the cluster, because ", _describe(cause, endpoint, status.upstream.user)
        )
        for endpoint in seen.promotable()
        if (status := seen.status(endpoint)) and status.upstream and (cause := stale_login(seen, status))
    ]


def _describe(cause: str, endpoint: Address, user: str) -> Text:
    match cause:
        case StaleLogin.PASSWORD:
            return Message(f"its password for {user} is no longer valid. Run ", suggest("source rejoin", endpoint))
        case StaleLogin.AUTH_STRING:
            return f"the auth_string of {user} has changed. Set the new password in its replication channel"
        case StaleLogin.PRIVILEGE:
            return f"{user} has lost REPLICATION SLAVE or its password file. Restore that in serve.users_file"
        case StaleLogin.TLS:
            return f"{user} now requires TLS. Turn TLS on in its replication channel"
        case _:
            return f"the nodes would refuse {user} ({cause}). Check serve.users_file"
