"""MySQL servers in pods, and an application that writes to them through `<name>-source`."""

import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from support.kube.shell import KubeShell
from support.workloads.repeating import repeating

from e2e.helpers import KubectlError, Sandbox, kubectl
from e2e.restore_pods import MYSQL_IMAGE
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from kingbus_operator.planning.observed import dig

SCHEMA = (
    "CREATE DATABASE ledger",
    f"CREATE TABLE {TABLE} (list INT, entry BIGINT, PRIMARY KEY (list, entry))",
    "CREATE USER app",
    "GRANT SELECT, INSERT ON ledger.* TO app",
)


class Shop:
    """The servers of a StatefulSet, by their pods' names, and a user's shell in their namespace."""

    def __init__(self, stage: Sandbox, directory: Path) -> None:
        self.stage, self.directory = stage, directory
        self.shell = KubeShell(kubectl("config", "view", "--raw", "--flatten"), directory, stage.namespace)

    def start(self) -> Shop:
        """Start the servers of mysql.yaml, and give the user their client and their login."""
        directory = self.directory
        (directory / "bin/mysql").symlink_to(ensure("mysql-8.4").server.with_name("mysql"))
        (directory / ".my.cnf").write_text("[client]\nuser = root\n")
        manifests = Path(__file__).with_name("mysql.yaml").read_text().replace("mysql:8.4", MYSQL_IMAGE)
        self.kubectl("apply", "-f", "-", text=manifests)
        self.wait_for_servers()
        return self

    def kubectl(self, *arguments: str, text: str | None = None) -> str:
        return kubectl("-n", self.stage.namespace, *arguments, text=text)

    def wait_for_servers(self) -> None:
        self.kubectl("rollout", "status", "statefulset/mysql", "--timeout=170s")

    def sql(self, pod: str, *statements: str) -> str:
        """Run statements, and return the output of `mysql -N`. Raises KubectlError."""
        password = '${MYSQL_ROOT_PASSWORD:-$(cat "${MYSQL_ROOT_PASSWORD_FILE:-/dev/null}")}'
        # In a database that has moved, root@127.0.0.1 may be the old source's.
        client = f'MYSQL_PWD={password} mysql -h127.0.0.1 --bind-address=127.0.0.77 -uroot -Ne "$0"'
        return self.kubectl("exec", pod, "-c", "mysql", "--", "sh", "-c", client, "; ".join(statements)).strip()

    def data(self, pod: str) -> list[str]:
        return self.sql(pod, f"CHECKSUM TABLE {TABLE}", "SELECT @@gtid_executed").splitlines()

    def lost_commits(self, confirmed: Mapping[int, int], pod: str) -> list[str]:
        rows = self.sql(pod, f"SELECT list, MAX(entry), COUNT(*) FROM {TABLE} GROUP BY list").splitlines()
        return Ledger.compare(confirmed, [tuple(map(int, row.split())) for row in rows])

    def source(self) -> str:
        return str(dig(self.stage.status(), "source", "endpoint")).partition(".")[0]

    def wait_protected(self, source: str) -> None:
        def is_protected() -> bool:
            return self.source() == source and self.stage.condition("Protected").get("status") == "True"

        self.stage.wait(is_protected, f"{source} to be the source, and protected")

    def resolves(self, pod: str) -> bool:
        try:
            # An absolute name: the search path ends outside the cluster, where no DNS may answer.
            return bool(socket.getaddrinfo(f"{pod}.mysql.{self.stage.namespace}.svc.cluster.local.", 3306))
        except socket.gaierror as error:
            return error.errno != socket.EAI_NONAME

    @contextmanager
    def held_back(self, pod: str) -> Iterator[None]:
        """Keep the pod's successor from starting its server."""

        def release() -> bool:
            with suppress(KubectlError):
                return not self.kubectl("exec", pod, "-c", "hold", "--", "rm", "-f", "/volume/hold")
            return bool(dig(self.stage.get("pod", pod), "status", "initContainerStatuses", 0, "state", "terminated"))

        self.kubectl("exec", pod, "-c", "mysql", "--", "touch", "/volume/hold")
        yield
        self.stage.wait(release, f"{pod} to be created again")


class Application:
    """Clients that write through the source's Service."""

    def __init__(self, stage: Sandbox, user: str = "app") -> None:
        self._stage = stage
        self.ledger = Ledger(3306, user, clients=4, host=f"{stage.name}-source.{stage.namespace}.svc", pause=0.02)

    def wait_writing(self) -> None:
        before = self.ledger.progress
        self._stage.wait(lambda: self.ledger.progress > before + 3, "the application to write")

    def longest_pause(self, action: Callable[[], None]) -> float:
        """Return the longest time for which any client had no commit, from before `action` until they write again."""
        last: dict[int, tuple[int, float]] = {}
        pauses = []

        def sample() -> None:
            now = time.monotonic()
            for client, entry in self.ledger.confirmed.items():
                before, since = last.setdefault(client, (entry, now))
                if entry != before:
                    pauses.append(now - since)
                    last[client] = entry, now

        with repeating(sample, 0.01):
            self.wait_writing()
            action()
            self.wait_writing()
        return max(pauses)
