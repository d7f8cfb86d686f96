"""Parses the YAML that people write. It refuses duplicate keys, and does not apply YAML 1.1's surprising types."""

import re
from dataclasses import dataclass
from typing import Any, Final

import yaml

_TAG: Final = "tag:yaml.org,2002:"
_OCTAL_OR_BASE_60: Final = re.compile(r"[-+]?0[0-9_]+|.*:.*")
_UNICODE_SPACE: Final = re.compile(r"(?:^[ -]*|:)[\u00a0\u2000-\u200b\u202f\u3000]", re.MULTILINE)
"""Where YAML needs a plain space. Text that is copied from a web page often has these."""


class YamlError(Exception):
    """The text is not valid YAML. The message quotes nothing from it, because it may hold a secret.

    `duplicate` is the key that appears twice, if that is the fault. Show it only if it is a key that you know.
    """

    def __init__(self, problem: str, mark: yaml.Mark | None = None, duplicate: str = "") -> None:
        place = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
        super().__init__(f"{place}not valid YAML{problem and ': '}{problem}")
        self.duplicate = duplicate


@dataclass(frozen=True, slots=True)
class Document:
    """A parsed YAML document that can tell the line of each key, for error messages."""

    value: object
    root: yaml.Node | None

    def line(self, *path: int | str) -> int:
        """Return the line of the list item or key at `path`, or that of its nearest ancestor that exists."""
        return self._find(path)[0]

    def is_quoted(self, *path: int | str) -> bool:
        """Return whether the value at `path` is written in quotes."""
        node = self._find(path)[1]
        return isinstance(node, yaml.ScalarNode) and node.style in ("'", '"')

    def _find(self, path: tuple[int | str, ...]) -> tuple[int, yaml.Node | None]:
        line = 1
        node = self.root
        for step in path:
            children: dict[object, tuple[yaml.Node, yaml.Node]] = {}
            if isinstance(node, yaml.SequenceNode) and isinstance(step, int) and step in range(len(node.value)):
                children = {step: (node.value[step], node.value[step])}
            elif isinstance(node, yaml.MappingNode):
                children = {key.value: (key, value) for key, value in node.value if isinstance(key, yaml.ScalarNode)}
            if step not in children:
                return line, None
            start, node = children[step]
            line = start.start_mark.line + 1
        return line, node


def parse_yaml(text: str) -> Document:
    """Parse one document. ``0101``, ``12:00`` and ``2026-01-31`` stay text. Raises YamlError."""
    try:
        loader = _Loader(text)
        root = loader.get_single_node()
        return Document(None if root is None else loader.construct_document(root), root)
    except yaml.MarkedYAMLError as error:
        raise YamlError(_advice(error, text), error.problem_mark) from None
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise YamlError(f"line {line} has a control character") from None
    except yaml.YAMLError, RecursionError, ValueError, LookupError, AttributeError:  # the last three: `!!int x`
        raise YamlError("") from None


def _advice(error: yaml.MarkedYAMLError, text: str) -> str:
    """Translate PyYAML's message, which may quote the text, into advice that does not."""
    problem = error.problem or ""
    context = error.context or ""
    if r"'\t'" in problem:
        return "found a tab; use spaces"
    if "'`'" in problem and "```" in text:
        return "found a Markdown code fence; remove the lines with ```"
    if space := _UNICODE_SPACE.search(text):
        line = text.count("\n", 0, space.start()) + 1
        return f"line {line} has a no-break or other Unicode space; use plain spaces"
    if "single document" in context:
        return "found a second document; remove the --- before it"
    if "quoted scalar" in context or "flow" in context:
        line = (error.context_mark.line + 1) if error.context_mark else 1
        return f"check the quotes, brackets, commas and backslashes from line {line} on"
    if re.search(r"alias|anchor|tag|cannot start any token", problem + context):
        return "put a value that begins with * & ! % @ or ` in quotes"
    return "check the indentation, and that each key is followed by a colon and a space"


class _Loader(yaml.SafeLoader):
    def resolve(self, kind: Any, value: Any, implicit: Any) -> str:  # noqa: ANN401 - they differ by the kind of node
        tag: str = super().resolve(kind, value, implicit)
        name = tag.removeprefix(_TAG)
        if name in ("timestamp", "value") or (name in ("int", "float") and _OCTAL_OR_BASE_60.fullmatch(value or "")):
            return f"{_TAG}str"
        return tag

    def compose_mapping_node(self, anchor: str | None) -> yaml.MappingNode:
        """Refuse a duplicate key. Here, merges (``<<``) have not yet added the keys that may be overridden."""
        node = super().compose_mapping_node(anchor)
        lines: dict[str, int] = {}
        for key, _ in node.value:
            if isinstance(key, yaml.ScalarNode) and key.tag != f"{_TAG}merge":
                if key.value in lines:
                    raise YamlError(f"duplicate key, first used in line {lines[key.value]}", key.start_mark, key.value)
                lines[key.value] = key.start_mark.line + 1
        return node
