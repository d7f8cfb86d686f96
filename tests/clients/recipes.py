"""The recipes of docs/cdc.md, with the example addresses replaced by those of a test."""

from __future__ import annotations

import re
from dataclasses import dataclass

import yaml
from support.servers.documents import blocks, statements

from kingbus_node.demo.waiting import wait_until

PAGE = "docs/cdc.md"
USER = "cdc"
NODE_PASSWORD = "password-at-node"
SOURCE_PASSWORD = "password-at-source"


@dataclass(frozen=True)
class Recipes:
    """The page for a tool that connects to `port` on loopback with `password`."""

    port: int
    password: str

    def blocks(self, heading, language):
        """Return the code blocks of a section."""
        found = blocks(PAGE, f"## {heading}", language)
        assert found, f"{PAGE} has no {language} block under {heading}"
        return [self._localize(block) for block in found]

    def _localize(self, text):
        text = re.sub(r"[\w-]+\.example\b", "127.0.0.1", text)
        return re.sub(r"\b3306\b", str(self.port), text).replace(NODE_PASSWORD, self.password)


def create_source_account(source):
    """Create the account that the page asks for on the source."""
    source.sql(*statements(PAGE, "## Accounts")[0])


def add_user(nodes, **settings):
    """Give running nodes the page's user, with additional `settings`, and wait until they have reloaded their users."""
    (entry,) = yaml.safe_load(*blocks(PAGE, "## Accounts", "yaml"))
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
