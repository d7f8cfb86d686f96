"""What the documents tell people to type."""

from __future__ import annotations

import re

from support.paths import ROOT


def statements(document: str, heading: str) -> list[list[str]]:
    """Those of each SQL block of a section."""
    return [[one for one in map(str.strip, block.split(";")) if one] for block in blocks(document, heading, "sql")]


def blocks(document: str, heading: str, language: str = "sh") -> list[str]:
    """What is to be typed in a section, block by block; or what is in another language."""
    section = (ROOT / document).read_text().partition(f"\n{heading}\n")[2]
    level = heading.partition(" ")[0]
    text = re.split(rf"\n\n#{{1,{len(level)}}} ", section)[0]  # what else begins with # is a comment in a block
    return re.findall(rf"^ *```{language}\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL)
