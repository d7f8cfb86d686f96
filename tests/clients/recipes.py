"""The recipes of docs/cdc.md, with the example addresses replaced by those of a test."""

from __future__ import annotations

import re
from dataclasses import dataclass

import yaml
from support.servers.documents import blocks, statements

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


def add_node_user(node):
    """Add the page's user to the users file of a running node, which reloads it."""
    (node.directory / "cdc.pw").write_text(NODE_PASSWORD)
    (node.directory / "cdc-at-source.pw").write_text(SOURCE_PASSWORD)
    users, changed = node.directory / "users.yaml", node.directory / "users.new"
    (entry,) = blocks(PAGE, "## Accounts", "yaml")
    changed.write_text(yaml.safe_dump(yaml.safe_load(users.read_text()) + yaml.safe_load(entry)))
    changed.replace(users)
