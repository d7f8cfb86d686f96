"""The shutdown hook, the snippets that make systemd and Kubernetes run it, and the options for a package upgrade."""

from __future__ import annotations

import textwrap
from importlib import resources
from typing import Final

FILES: Final = {"hook": "hook.sh", "systemd": "systemd.conf", "kubernetes": "kubernetes.yaml", "upgrade": "upgrade.cnf"}
_SCRIPT: Final = "SCRIPT\n"
_SCRIPT_INDENT: Final = " " * 20


def render(name: str) -> str:
    """Return the text for a key of `FILES`."""
    text = resources.files(__package__).joinpath(FILES[name]).read_text(encoding="utf-8")
    if name == "kubernetes":
        return text.replace(_SCRIPT_INDENT + _SCRIPT, textwrap.indent(render("hook"), _SCRIPT_INDENT))
    return text
