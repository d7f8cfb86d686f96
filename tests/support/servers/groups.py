"""A real MySQL replication group and a real MariaDB Galera cluster on loopback, whose members can crash and rejoin."""

import contextlib
import os
import re
import shutil
import uuid
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, Self

import pymysql

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Options, Server
from kingbus_node.demo.waiting import wait_until
from support.tools import galera

if TYPE_CHECKING:
    from support.testbeds.fixtures import Pool

MEMBERS: Final = 3
GROUP_REPLICATION_PLUGIN: Final[Options] = {
    "plugin-load-add": "group_replication.so",
    "group-replication-start-on-boot": "OFF",
}
GALERA_DOMAIN: Final = 7

_TIMEOUT: Final = 180

_STATE_TRANSFER: Final = """#!/bin/sh
# A member is never far behind, so Galera sends it the write sets that it lacks, and this script only passes a position.
while [ $# -gt 0 ]; do
    case $1 in
        --role) role=$2 ;; --gtid) position=$2 ;; --gtid-domain-id) domain=$2 ;; --bypass) bypass=1 ;;
        --parent) parent=$2 ;;
    esac
    shift
done
if [ "$role" = joiner ]; then
    echo "ready 127.0.0.1:1"
    while [ ! -f "$0.position" ]; do kill -0 "$parent" || exit 32; sleep 0.05; done
    position=$(cat "$0.position"); rm "$0.position"; echo "$position"
else
    cat > /dev/null  # the server writes settings here, and fails the transfer if the script has ended before
    [ -n "$bypass" ] || exit 95
    echo "$position $domain" > "$0.new"; mv "$0.new" "$0.position"
    echo continue; echo "done $position"
fi
"""


class ServerGroup(ABC):
    """Servers that commit together."""

    members: Sequence[Server]

    @abstractmethod
    def size(self, member: Server) -> int:
        """Return how many members a running server counts as working; 0 unless it is one of them."""

    @abstractmethod
    def rejoin(self, member: Server) -> None:
        """Start a member that was killed, and wait until the group is whole."""

    def writable(self) -> list[Server]:
        """Return the members that take writes."""
        running = [member for member in self.members if member.running]
        return [member for member in running if self.size(member) and not member.value("SELECT @@GLOBAL.read_only")]

    def wait_until_whole(self) -> None:
        running = [member for member in self.members if member.running]
        wait_until(
            lambda: all(self.size(member) == len(running) for member in running),
            _TIMEOUT,
            "all running members to be online",
            found=lambda: "\n".join(member.log_tail() for member in running),
        )


def online_members(member: Server) -> int:
    """Return `ServerGroup.size` for Group Replication."""
    online = "SELECT MEMBER_PORT FROM performance_schema.replication_group_members WHERE MEMBER_STATE = 'ONLINE'"
    ports = [port for (port,) in member.sql(online)]
    return len(ports) if member.port in ports else 0


class ReplicationGroup(ServerGroup):
    """MySQL Group Replication."""

    def __init__(self, members: Sequence[Server], settings: Mapping[str, str] | None = None) -> None:
        """Form a group of running servers that have the GROUP_REPLICATION_PLUGIN. The first becomes the primary.

        `settings` replace MySQL's defaults. Their names lack the prefix group_replication_, and their values are SQL.
        """
        self.members = members
        self._ports = {member: ReservedPort() for member in members}
        self._settings = {
            "group_name": f"'{uuid.uuid4()}'",
            "group_seeds": "'" + ",".join(f"127.0.0.1:{port.number}" for port in self._ports.values()) + "'",
            "ip_allowlist": "'127.0.0.1/32'",
            "recovery_get_public_key": "ON",
            **(settings or {}),
        }
        self._start(members[0], bootstrap=True)
        for member in members[1:]:
            self.join(member)
        self.wait_until_whole()

    @classmethod
    def start(cls, pool: Pool, release: str = "mysql-8.4", *, multi_primary: bool = False) -> Self:
        """Start small members that expel a silent one as soon as MySQL can, which is after five seconds."""
        options = {**GROUP_REPLICATION_PLUGIN, "innodb-redo-log-capacity": "16M", "replica-parallel-workers": 2}
        settings = {"member_expel_timeout": "0", "recovery_reconnect_interval": "1"}
        if multi_primary:
            settings |= {"single_primary_mode": "OFF", "enforce_update_everywhere_checks": "ON"}
        return cls([pool.server(release, options) for _ in range(MEMBERS)], settings)

    def size(self, member: Server) -> int:
        return online_members(member)

    def rejoin(self, member: Server) -> None:
        member.options["super-read-only"] = "ON"  # a write before it has joined would keep it out
        member.start()
        listed = f"SELECT 1 FROM performance_schema.replication_group_members WHERE MEMBER_PORT = {member.port}"
        others = [other for other in self.members if other is not member and other.running]
        wait_until(lambda: not any(other.sql(listed) for other in others), _TIMEOUT, f"{member!r} to be expelled")
        self.join(member)
        self.wait_until_whole()

    def join(self, member: Server) -> None:
        """Start Group Replication on a running server. It fails while the group is changing, so it is repeated."""

        def has_started() -> bool:
            with contextlib.suppress(pymysql.err.OperationalError):
                self._start(member, bootstrap=False)
                return True
            return False

        wait_until(has_started, _TIMEOUT, f"{member!r} to join", found=member.log_tail)

    def _start(self, member: Server, *, bootstrap: bool) -> None:
        settings = self._settings | {
            "local_address": f"'127.0.0.1:{self._ports[member].number}'",
            "bootstrap_group": "ON" if bootstrap else "OFF",
        }
        member.sql(
            *(f"SET GLOBAL group_replication_{name} = {value}" for name, value in settings.items()),
            f"START GROUP_REPLICATION USER = '{REPLICATION_USER}', PASSWORD = '{REPLICATION_PASSWORD}'",
            "SET GLOBAL group_replication_bootstrap_group = OFF",
        )


class GaleraCluster(ServerGroup):
    """MariaDB Galera, with the settings for equal GTIDs unless `options` replace them."""

    def __init__(
        self,
        pool: Pool,
        release: str = "mariadb-10.11",
        *,
        size: int = MEMBERS,
        shared_server_id: bool = False,
        options: Options | None = None,
    ) -> None:
        """The members start as copies of the first, binlogs included, as from a snapshot of its volume."""
        self._ports = [(ReservedPort(), ReservedPort()) for _ in range(size)]
        peers = "gcomm://" + ",".join(f"127.0.0.1:{port.number}" for port, _ in self._ports)
        self.members = [pool.new_server(release) for _ in range(size)]
        script = self.members[0].directory / "bin" / "wsrep_sst_position"
        script.parent.mkdir(parents=True)
        script.write_text(_STATE_TRANSFER)
        script.chmod(0o755)
        for member, (port, transfer) in zip(self.members, self._ports, strict=True):
            member.environment = {"PATH": f"{script.parent}{os.pathsep}{os.environ['PATH']}"}
            member.options |= {
                "wsrep-on": "ON",
                "wsrep-provider": str(galera.ensure(release)),
                "wsrep-cluster-address": peers,
                "wsrep-node-name": f"member-{member.server_id}",
                "wsrep-node-address": f"127.0.0.1:{port.number}",
                "wsrep-node-incoming-address": f"127.0.0.1:{member.port}",
                "wsrep-sst-method": "position",
                "wsrep-provider-options": (
                    f"gmcast.listen_addr=tcp://127.0.0.1:{port.number};ist.recv_addr=127.0.0.1:{transfer.number};"
                    "gcache.size=32M;evs.keepalive_period=PT0.3S;evs.suspect_timeout=PT3S;"
                    "evs.inactive_check_period=PT0.2S;evs.join_retrans_period=PT0.3S"
                ),
                "innodb-autoinc-lock-mode": 2,
                "wsrep-gtid-mode": "ON",
                "wsrep-gtid-domain-id": GALERA_DOMAIN,
                "gtid-domain-id": 100 + member.server_id,
                **(options or {}),
            }
        first, *others = self.members
        first.options["wsrep-new-cluster"] = None
        first.start()
        if others:
            first.stop()
            for member in others:
                shutil.copytree(first.data, member.data)
                member.server_id = first.server_id if shared_server_id else member.server_id
            first.start()
        del first.options["wsrep-new-cluster"]
        self.wait_until_whole()
        for member in others:
            member.start()
            self.wait_until_whole()

    def size(self, member: Server) -> int:
        try:
            status = dict(member.sql("SHOW GLOBAL STATUS LIKE 'wsrep%'"))
        except pymysql.OperationalError:  # a member can drop connections while it joins
            return 0
        is_working = (status["wsrep_cluster_status"], status["wsrep_local_state_comment"]) == ("Primary", "Synced")
        return int(status["wsrep_cluster_size"]) if is_working else 0

    def rejoin(self, member: Server) -> None:
        """Recover the member's position first, as galera_recovery does."""
        member.options["wsrep-start-position"] = re.findall(
            r"Recovered position: (\S+)", member.run("--wsrep-recover")
        )[-1]
        self.wait_until_whole()
        member.start()
        self.wait_until_whole()
