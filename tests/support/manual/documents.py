"""Extracts code blocks from the documentation, so that tests can run them."""

import re

from support.paths import ROOT


def statements(document: str, heading: str) -> list[list[str]]:
    """Return the statements of each SQL block in a section."""
    return [
        [statement for statement in map(str.strip, block.split(";")) if statement]
        for block in blocks(document, heading, "sql")
    ]


def blocks(document: str, heading: str, language: str = "sh") -> list[str]:
    """Return the code blocks of one language in a section."""
    section = f"\n{(ROOT / document).read_text()}".partition(f"\n{heading}\n")[2]
    level = heading.partition(" ")[0]
    text = re.split(rf"\n\n#{{1,{len(level)}}} ", section)[0]  # any other # starts a comment in a block
    return re.findall(rf"^ *```{language}\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL)
