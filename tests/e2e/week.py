"""A DBA who follows the Kubernetes tutorial and then does routine tasks, on a copy of deploy/example."""

import base64
import shutil
from contextlib import closing
from pathlib import Path

import pymysql
import yaml
from support import outputs
from support.manual.documents import blocks
from support.object_stores.object_store import ObjectStore
from support.paths import ROOT

from e2e.helpers import Sandbox, environment
from e2e.restore_pods import MYSQL_IMAGE
from e2e.shop import Application, Shop
from kingbus_operator.planning.observed import dig

PAGE = "docs/tutorials/kubernetes.md"
SHOP = "CHECKSUM TABLE shop.orders, shop.products, shop.cards"
ACCOUNTS = {
    "kingbus": ("orders-source", "password"),
    "kingbus_admin": ("orders-source-admin", "password"),
    "repl": ("orders-replicas", "repl"),
}


class Week(Shop):
    """The DBA. `words` maps placeholders to this run's values, and `typed` has the administrative commands so far."""

    def __init__(self, stage: Sandbox, directory: Path, image: str, store: ObjectStore) -> None:
        super().__init__(stage, directory)
        (directory / "deploy").unlink()
        shutil.copytree(ROOT / "deploy", directory / "deploy")
        for manifest in directory.glob("deploy/example/*.yaml"):
            manifest.write_text(manifest.read_text().replace("mysql:8.4", MYSQL_IMAGE))
        (directory / ".aws").mkdir()
        shutil.copy(str(store.settings()["credentials_file"]), directory / ".aws/credentials")
        use_outside_store(directory / "deploy/example/store.yaml", (directory / ".aws/credentials").read_text())
        address, (repository, _, tag) = environment("E2E_ADDRESS"), image.rpartition(":")
        self.words = {
            "image.repository=kingbus": f"image.repository={repository},image.tag={tag}",
            "http://store:8333": f"http://{address}:{stage.pool.proxy(store.port, address).port}",
        }
        self.typed: list[str] = []
        self.application = Application(stage, "ledger")
        self.application.ledger.pause = 0.25  # three servers replay all that it has written since the backup
        self.shop_before_mistakes = ""

    def follow(self, heading: str, index: int = 0) -> str:
        """Run a block of the tutorial, check the output that the page shows after it, and return the output."""
        block = blocks(PAGE, heading)[index]
        output = self.run(block)
        if shown := outputs.after(PAGE, heading, block):
            shown.check(outputs.renamed(output, {self.stage.namespace: "default"}))
        return output

    def type(self, *commands: str) -> str:
        """Run commands that a routine task needs, and count them in `typed`."""
        self.typed += commands
        return self.run(*commands)

    def run(self, *commands: str) -> str:
        """Run commands, assert that they succeed, and return their output and their errors."""
        script = "\n".join(commands)
        for placeholder, value in self.words.items():
            script = script.replace(placeholder, value)
        return self.shell.run(f"exec 2>&1\n{script}")

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(str(dig(self.stage.get("secret", name), "data", key))).decode()

    def passwords(self) -> dict[str, str]:
        return {user: self.secret(*place) for user, place in ACCOUNTS.items()}

    def query(self, host: str, user: str, password: str, statement: str = "SELECT 1") -> object:
        """Return the first value of a result, or the number of the error."""
        try:
            with closing(pymysql.connect(host=f"{host}.{self.stage.namespace}.svc", user=user, password=password)) as c:
                cursor = c.cursor()
                cursor.execute(statement)
                return cursor.fetchall()[0][0]
        except pymysql.OperationalError as error:
            return error.args[0]

    def assert_both_servers_have_all(self) -> None:
        """Assert that the application writes, and that both servers have the shop and every commit so far."""
        self.application.wait_writing()
        for pod in ("mysql-0", "mysql-1"):
            confirmed = self.application.ledger.confirmed
            executed = self.sql(self.source(), "SELECT REPLACE(@@gtid_executed, '\\n', '')")
            assert self.sql(pod, f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}', 120)") == "0"
            assert self.lost_commits(confirmed, pod) == []
            assert self.sql(pod, SHOP) == self.shop_before_mistakes


def use_outside_store(manifest: Path, credentials: str) -> None:
    """Give the store no pod, whose image a local cluster cannot pull, and the nodes the key of the test's store."""
    secret, *others, statefulset = yaml.safe_load_all(manifest.read_text())
    secret["stringData"]["credentials"], statefulset["spec"]["replicas"] = credentials, 0
    manifest.write_text(yaml.safe_dump_all([secret, *others, statefulset]))
