"""The recipes for CDC tools in the manual, with the example addresses replaced by those of a test."""

import re
from dataclasses import dataclass

import yaml
from support.manual.documents import blocks
from support.servers.query_accounts import set_up_account

from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.changes.users.entries import privilege_names
from kingbus_node.serve.sql.privileges import READER

DEBEZIUM = "docs/tasks/connect-debezium.md"
OTHER_TOOLS = "docs/tasks/connect-other-cdc-tools.md"
REFERENCE = "docs/reference/cdc.md"
_SECTIONS = {
    "Debezium": (DEBEZIUM, "## 2. Configure the connector"),
    **{tool: (OTHER_TOOLS, f"### {tool}") for tool in ("Flink CDC", "Alibaba canal", "Maxwell")},
    **{tool: (REFERENCE, f"## {tool}") for tool in ("mysqldump", "mariadb-dump")},
}
USER = "cdc"
NODE_PASSWORD = "password-at-node"
SOURCE_PASSWORD = "password-at-source"


@dataclass(frozen=True)
class Recipes:
    """The recipes for a tool that connects to `port` on loopback with `password`."""

    port: int
    password: str

    def blocks(self, tool, language):
        """Return the code blocks of a tool's section."""
        found = blocks(*_SECTIONS[tool], language)
        assert found, f"no {language} block in {_SECTIONS[tool]}"
        return [self._localize(block) for block in found]

    def _localize(self, text):
        text = re.sub(r"[\w-]+\.example\b", "127.0.0.1", text)
        return re.sub(r"\b3306\b", str(self.port), text).replace(NODE_PASSWORD, self.password)


def create_source_account(source, tables=None):
    """Create the account on the source as `kingbus users add` does, for a user with this filter."""
    set_up_account(source, USER, SOURCE_PASSWORD, tables)


def add_user(nodes, **settings):
    """Give running nodes the page's user, with additional `settings`, and wait until they have reloaded their users."""
    entry = {"user": USER, "password_file": "cdc.pw", "privileges": privilege_names(READER)}
    entry["query_as"] = {"user": USER, "password_file": "cdc-at-source.pw"}
    for node in nodes:
        (node.directory / "cdc.pw").write_text(NODE_PASSWORD)
        (node.directory / "cdc-at-source.pw").write_text(SOURCE_PASSWORD)
        set_user(node, entry | settings)


def set_user(node, entry):
    """Add or replace a user in the users file of a running node, and wait until a serve process has reloaded it."""

    def reloads():
        return len(re.findall(r"read \d+ users", node.log.read_text()))

    before = reloads()
    users, changed = node.directory / "users.yaml", node.directory / "users.new"
    others = [other for other in yaml.safe_load(users.read_text()) if other["user"] != entry["user"]]
    changed.write_text(yaml.safe_dump([*others, entry]))
    changed.replace(users)
    wait_until(lambda: reloads() > before, 60, f"{node!r} to reload its users")
