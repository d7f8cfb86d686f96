"""Compares the command output that the manual shows with the output of a real run.

An output block names the test that produces it: ```` ```text test_name ````, or ```` ```text test_name[mariadb] ````
for the cases whose id contains ``mariadb``. That test fails if the block is stale, or if it never checks the block.
``make outputs`` rewrites the blocks that are stale or empty. For tests/e2e, run ``KINGBUS_WRITE_GOLDEN=1 make e2e``.

Each line of a block must occur in the real output, in any order, so further lines never fail a test. Numbers, times,
sizes, ids, plurals, spacing and which node leads may differ. ``…`` stands for omitted lines, or for part of a line.
"""

import difflib
import fcntl
import functools
import itertools
import os
import re
import textwrap
from collections.abc import Mapping
from dataclasses import dataclass

from support import golden, markdown
from support.paths import ROOT

OMITTED = "…"
_BLOCK = re.compile(
    r"^(?P<indent> *)```text (?P<test>test_\w+)(?:\[(?P<case>[^\]]+)\])?\n(?P<text>.*?)^ *```$", re.M | re.S
)
_VARYING = [
    (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b|\b[0-9a-f]{8,}\b", "0"),
    (r"\b\d{8}T\d{6}(\.\d+)?\w*(-\w+)?", "0"),  # a backup's id
    (r"(?<!db)\d+", "0"),
    (r"0 ?([KMGT]i?B|kB|B|bytes?|[mµ]?s|seconds?|min|minutes?|[mhdZ])\b", "0"),
    (r"0([-:.,T ]+0)+", "0"),
    (r"\b(leader|follower)\b", "voter"),
    (r"\b(is|are|has|have)\b", "is"),
    (r"(?<=[a-z])s\b", ""),
]
checked: set[tuple[str, int]] = set()
"""The page and number of each block that the running test has checked."""


@dataclass(frozen=True)
class Output:
    """An output block: the `number`th of its page, below the line `heading`."""

    page: str
    number: int
    heading: str
    test: str
    case: str
    text: str

    def belongs_to(self, test: str) -> bool:
        """Return whether the test with this name, such as ``test_x[mysql-8.4]``, produces the block."""
        name, _, case = test.partition("[")
        return name == self.test and self.case in case

    def stale_lines(self, output: str) -> list[str]:
        """Return the block's lines that `output` lacks."""
        real = [_shape(line) for line in output.splitlines()]
        shown = [line for line in self.text.splitlines() if line.strip(f" {OMITTED}")]
        return [line for line in shown if not any(map(_pattern(line).fullmatch, real))]

    def accepts(self, output: str) -> bool:
        """Return whether `check` would pass."""
        is_compared = self.belongs_to(running_test()) and not os.environ.get(golden.WRITE)
        return not (is_compared and self.stale_lines(output))

    def check(self, output: str) -> None:
        """Assert that the block shows `output`. Do nothing in a test that the block does not name."""
        if not self.belongs_to(running_test()):
            return
        checked.add((self.page, self.number))
        stale = self.stale_lines(output)
        if self.text.strip() and not stale:
            return
        assert os.environ.get(golden.WRITE), (
            f"{self.page} shows stale output under {self.heading!r} (`make outputs` rewrites it): {stale}\n{output}"
        )
        self._write(self.renewed(output))

    def renewed(self, output: str) -> str:
        """Return the new text: all of `output`, or for an excerpt the nearest real line in place of each stale one."""
        real = [line.rstrip() for line in output.strip("\n").splitlines()]
        if OMITTED in self.text:
            stale = self.stale_lines(output)
            real = [
                difflib.get_close_matches(line, real, 1, 0)[0] if line in stale else line
                for line in self.text.splitlines()
            ]
        return "".join(f"{line}\n" for line in real)

    def _write(self, text: str) -> None:
        with (ROOT / self.page).open("r+", encoding="utf-8") as file:
            fcntl.flock(file, fcntl.LOCK_EX)  # tests in other processes write other blocks of the page
            page = file.read()
            block = list(_BLOCK.finditer(page))[self.number]
            file.seek(0)
            file.write(page[: block.start("text")] + textwrap.indent(text, block["indent"]) + page[block.end("text") :])
            file.truncate()


def running_test() -> str:
    return os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0].rpartition("::")[2]


def of_page(page: str) -> list[Output]:
    text = (ROOT / page).read_text(encoding="utf-8")
    found = []
    for number, block in enumerate(_BLOCK.finditer(text)):
        prose = markdown.without_code(text[: block.start()])
        heading = re.findall(r"^#+ .*", prose, re.M)[-1]
        found.append(Output(page, number, heading, block["test"], block["case"] or "", textwrap.dedent(block["text"])))
    return found


def after(page: str, heading: str, commands: str) -> Output | None:
    """Return the output block that follows a block of commands under `heading`, with no other block in between."""
    text = (ROOT / page).read_text(encoding="utf-8")
    end = text.index(commands, text.index(f"{heading}\n")) + len(commands)
    fences = [fence.start() + end for fence in re.finditer(r"^ *```", text[end:], re.M)]
    starts = [block.start() for block in _BLOCK.finditer(text)]
    return of_page(page)[starts.index(fences[1])] if len(fences) > 1 and fences[1] in starts else None


def check(page: str, heading: str, output: str, names: Mapping[str, str] | None = None, *, index: int = 0) -> None:
    """Check the `index`th output block directly under `heading`. `names` maps real addresses to the page's names."""
    [block for block in of_page(page) if block.heading == heading][index].check(renamed(output, names or {}))


@functools.cache
def everywhere() -> list[Output]:
    pages = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
    return [block for page in pages for block in of_page(str(page.relative_to(ROOT)))]


def unchecked(test: str) -> list[Output]:
    """Return the blocks that name `test`, and that it has not checked."""
    return [one for one in everywhere() if one.belongs_to(test) and (one.page, one.number) not in checked]


def renamed(output: str, names: Mapping[str, str]) -> str:
    """Replace addresses and paths with the names that a reader would see, and keep tables aligned."""
    if not names:
        return output
    pattern = re.compile("|".join(re.escape(real) for real in sorted(names, key=len, reverse=True)))
    rename = functools.partial(pattern.sub, lambda found: names[found[0]])
    lines: list[str] = []
    for rows in _tables(output.splitlines()):
        if len(rows) == 1:
            lines.append(rename(rows[0]))
            continue
        width = max(map(len, rows))
        used = "".join("x" if any(row[at : at + 1].strip() for row in rows) else " " for at in range(width))
        starts = [0, *(gap.end() for gap in re.finditer(r"(?<=x)  +", used)), width]
        columns = [[rename(row[start:end].rstrip()) for row in rows] for start, end in itertools.pairwise(starts)]
        padded = [[cell.ljust(max(map(len, column))) for cell in column] for column in columns]
        lines += ("  ".join(cells).rstrip() for cells in zip(*padded, strict=True))
    return "".join(f"{line}\n" for line in lines)


def _tables(lines: list[str]) -> list[list[str]]:
    """Group the lines whose second column starts at the same place. A row of capitals starts a new table."""
    groups: list[list[str]] = []
    previous = None
    for line in lines:
        first = re.match(r" *[^| ].*?  +", line)
        column = first.end() if first else None
        if column is None or column != previous or re.fullmatch("[A-Z ]+", line):
            groups.append([])
        groups[-1].append(line)
        previous = column
    return groups


def _shape(line: str) -> str:
    line = " ".join(line.split())
    for pattern, replacement in _VARYING:
        line = re.sub(pattern, replacement, line)
    return line


def _pattern(line: str) -> re.Pattern[str]:
    return re.compile(".*".join(re.escape(_shape(part)) for part in line.split(OMITTED)))


if __name__ == "__main__":  # for `make outputs`: a pytest expression that selects the tests
    print(" or ".join(sorted({f"({one.test} and {one.case})" if one.case else one.test for one in everywhere()})))
