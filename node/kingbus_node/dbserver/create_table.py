"""Take the result of SHOW CREATE TABLE apart. Stored fingerprints have digests of these parts, so keep them stable."""

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.sql_words import Word, group_end, printed_tokens, split_list
from kingbus_node.util.sql_syntax import NAME, STRING, unquote

TEXT_TYPES: Final = frozenset({"char", "varchar", "tinytext", "text", "mediumtext", "longtext", "enum", "set"})
WITHOUT_OWN_ROWS: Final = frozenset(
    {"blackhole", "connect", "federated", "mrg_myisam", "oqgraph", "sphinx", "spider", "vp", "sequence"}
)
"""The engines that keep their rows in other tables, or nowhere."""
_UNESCAPED_NAME: Final = re.compile(
    rf"(?<=\n  CONSTRAINT )(?!{NAME} (?:FOREIGN KEY|CHECK) \()`(.*?)`(?= FOREIGN KEY \()|{NAME}|{STRING}", re.DOTALL
)
"""Other quoted text matches without a group."""


def escape_key_names(shown: str) -> str:
    """Escape the backticks in the names of foreign keys, which MariaDB 10.11 fails to do."""
    return _UNESCAPED_NAME.sub(lambda one: quote_name(one[1]) if one[1] else one[0], shown)


class ColumnClause(NamedTuple):
    """The words that define a column. In `default` and `attributes`, "()" stands for each of the `expressions`."""

    column: TableColumn
    data_type: Sequence[Word]
    default: Sequence[Word]
    attributes: Sequence[str]  # the others, without those of the collation and a CHECK
    expressions: Sequence[tuple[str, Sequence[Word]]]  # in parentheses, each with the word before it


class CreateTable:
    """A table's definition. Columns are recognized by their backticks, so it needs sql_quote_show_create, and no
    ANSI_QUOTES. `constraints` has all else between the parentheses: indexes, foreign keys, checks and periods.
    """

    def __init__(self, text: str, default_collations: Mapping[str, str]) -> None:
        """A character set that `default_collations` lacks stands for its own default collation."""
        self.text = text
        self._default_collations = default_collations
        self.words = words = printed_tokens(text)
        start = _find(words, "(")
        end = group_end(words, start)
        items = [item for item in split_list(words[start + 1 : end - 1]) if item]
        tail = words[end:]
        split = _find(tail, "partition")
        self.options = tail[:split]
        self.partitioning = tail[split:]
        self.engine = "".join(self.option("engine"))  # in lower case
        self.collation = "".join(self.option("collate")) or self._default_collation("".join(self.option("charset")))
        self.is_versioned = "versioning" in self.options
        self.is_sequence = self.option("sequence") == ["1"]
        self.clauses = [self._read_column(item) for item in items if item[0][0] == "`" and len(item) > 1]
        self.columns = [clause.column for clause in self.clauses]
        self.constraints: Sequence[Sequence[Word]] = [item for item in items if item[0][0] != "`"]

    def option(self, name: str) -> Sequence[str]:
        """Return the value in ``name = value``, which may be a list in parentheses."""
        options = self.options
        for index in range(len(options) - 2):
            if options[index] == name and options[index + 1] == "=":
                return options[index + 2 : group_end(options, index + 2) if options[index + 2] == "(" else index + 3]
        return ()

    def _default_collation(self, charset: str) -> str:
        return self._default_collations.get(charset, charset)

    def _read_column(self, item: Sequence[Word]) -> ColumnClause:
        index = end = group_end(item, 2) if "(" in item[2:3] else 2
        attributes: list[Word] = []
        expressions: list[tuple[str, Sequence[Word]]] = []
        while index < len(item):
            word = item[index]
            index = index + 1
            if word == "(":
                start = index - 1
                index = group_end(item, index - 1)
                expressions.append((item[start - 1], item[start:index]))
                word = Word.at("()", word.start, item[index - 1].end)
            attributes.append(word)

        charset = _take(attributes, "character", 2)
        collation = _take(attributes, "collate", 1)
        if item[1] in TEXT_TYPES:
            collation = collation or (self._default_collation(charset) if charset else self.collation)
        _take(attributes, "check", 1)
        default = _take_default(attributes)
        formula = attributes[_find(attributes, "as") + 1 :]
        signs = [word for word in attributes[:2] if word in ("unsigned", "zerofill")]
        column = TableColumn(
            name=unquote(item[0]),
            type=item[1],
            declaration=self._source([*item[1:end], *signs]),
            collation=collation,
            formula=self._source(formula[: 2 if "row" in formula else 1]),
            is_nullable="not" not in attributes,
            is_virtual="virtual" in attributes,
            is_invisible="invisible" in attributes,
            is_stamped="update" in attributes,
        )
        return ColumnClause(column, item[1:end], default, attributes, expressions)

    def _source(self, words: Sequence[Word]) -> str:
        return self.text[words[0].start : words[-1].end] if words else ""


def _find(words: Sequence[str], word: str) -> int:
    """Return the index of a word, or else the end."""
    return words.index(word) if word in words else len(words)


def _take(attributes: list[Word], keyword: str, count: int) -> str:
    """Remove a keyword and the `count` tokens after it, and return the last of them."""
    index = _find(attributes, keyword)
    taken = attributes[index : index + count + 1]
    del attributes[index : index + count + 1]
    return taken[-1] if taken else ""


def _take_default(attributes: list[Word]) -> list[Word]:
    """Remove the DEFAULT clause, and return its value. MariaDB's may have several tokens, as in -1.5 or uuid()."""
    start = _find(attributes, "default")
    end = start + 2
    while end < len(attributes) and attributes[end] not in ("on", "comment", "invisible", "without", "auto_increment"):
        end += 1
    value = attributes[start + 1 : end]
    del attributes[start:end]
    return value
