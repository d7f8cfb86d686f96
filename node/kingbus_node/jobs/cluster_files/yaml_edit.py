"""Writes YAML, and changes the values in a file that people edit without losing their comments."""

import contextlib
import io
import re
from typing import Any

import yaml
from ruamel.yaml import YAML
from ruamel.yaml.error import YAMLError
from ruamel.yaml.scalarstring import SingleQuotedScalarString

from kingbus_node.util.text_files import decode_text
from kingbus_node.util.yaml_text import YamlError, parse_yaml


def to_yaml(value: object) -> bytes:
    return yaml.safe_dump(value, sort_keys=False, default_flow_style=None, width=1000).encode()


def edited_yaml(old: bytes, value: object) -> bytes:
    """Return YAML that holds `value`, with the comments and the style of `old` wherever they still apply."""
    text = decode_text(old).replace("\r\n", "\n")
    editor = YAML()
    editor.preserve_quotes = True
    editor.width = 1000
    editor.explicit_start = re.search(r"^---$", text, re.MULTILINE) is not None
    # Keep the indentation of a file that is a list, such as that of the users.
    if isinstance(value, list) and (item := re.search(r"^( *)- +(?=\S)", text, re.MULTILINE)):
        editor.indent(sequence=len(item[0]), offset=len(item[1]))
    with contextlib.suppress(YAMLError, YamlError, LookupError, TypeError), io.StringIO() as output:
        editor.dump(_updated(editor.load(text), parse_yaml(text).value, value), output)
        new = _with_comments_in_place(text, output.getvalue())
        # The library follows YAML 1.2, and an anchor can carry a change to another key.
        if parse_yaml(new).value == value:
            return (new.replace("\n", "\r\n") if b"\r\n" in old else new).encode()
    return to_yaml(value)  # the old text is invalid, or could not be edited into `value`


def _updated(tree: Any, old: object, new: object) -> object:  # noqa: ANN401  # the library's nodes have no types
    """Change the library's `tree`, which holds `old`, so that it holds `new`."""
    if old == new:
        return tree
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old.keys() - new.keys():
            del tree[key]
        for key, value in new.items():
            tree[key] = _updated(tree[key], old[key], value) if key in old else _quoted(value)
        return tree
    if isinstance(old, list) and isinstance(new, list):
        return _updated_list(tree, old, new)
    return _quoted(new)


def _updated_list(tree: Any, old: list[object], new: list[object]) -> object:  # noqa: ANN401
    """Change a list's items in place if its length stays. Otherwise remove and insert items, and keep the others."""
    if len(new) == len(old):
        for index, value in enumerate(new):
            tree[index] = _updated(tree[index], old[index], value)
        return tree
    for index in reversed(range(len(old))):
        if old[index] not in new:
            del tree[index]
    for index, value in enumerate(new):
        if value not in old:
            tree.insert(index, _quoted(value))
    return tree


def _quoted(value: object) -> object:
    """Put quotes around each string that would be read as something else, such as ``off``."""
    if isinstance(value, dict):
        return {key: _quoted(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [_quoted(inner) for inner in value]
    if isinstance(value, str) and to_yaml(value).startswith(b"'"):
        return SingleQuotedScalarString(value)
    return value


def _with_comments_in_place(old: str, new: str) -> str:
    """Put each block of comments back above its line. The library attaches it to the previous key, so the block
    disappears with that key, or stays above a new one.
    """
    old_lines = old.splitlines()
    lines = new.splitlines()
    block: list[str] = []  # the comments since the last line with a value
    for line in old_lines:
        if line.lstrip().startswith("#"):
            block.append(line)
        elif line.strip():
            if block and _has_lost_comments(lines, line, block):
                # Remove the block from where it is now, except for comments that the old text also has elsewhere.
                lines = [one for one in lines if one not in block or old_lines.count(one) > block.count(one)]
                index = lines.index(line)
                lines[index:index] = block
            block = []
    # What is left in `block` are the comments at the end of the file. Append those that the library has dropped.
    return "".join(f"{line}\n" for line in (*lines, *(comment for comment in block if comment not in lines)))


def _has_lost_comments(lines: list[str], line: str, block: list[str]) -> bool:
    """Return whether `line` occurs exactly once, and the comments in `block` are not right above it."""
    if lines.count(line) != 1:
        return False
    above = [one for one in lines[: lines.index(line)] if one.strip()]
    return above[-len(block) :] != block
