"""Read the tokens and table names of a statement that a server has executed, and that is therefore valid."""

from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.util.sql_syntax import ANSI_QUOTES, NO_BACKSLASH_ESCAPES, token_pattern, unquote

_VARIABLE: Final = r"(?P<variable> @[\w$.%-]*+ )"  # or the host of an account
_NAMES: Final = ("word", "name", "double")


class NotUnderstoodError(Exception):
    """A statement whose tables cannot be told from its text."""


class Tokens:
    """A position in a statement. Every executable comment counts as code. Methods raise `NotUnderstoodError`."""

    def __init__(self, text: str, database: str | None, sql_mode: int, *, truncated: bool) -> None:
        """`database` is the default one. `truncated`: `text` is only the start of the statement."""
        self.token = ""  # the current token: a word in upper case, or "" at the end
        self._text = text
        self._database = database
        self._truncated = truncated
        escapes = not sql_mode & NO_BACKSLASH_ESCAPES
        self._pattern = token_pattern(escapes=escapes, ansi_quotes=bool(sql_mode & ANSI_QUOTES), own=_VARIABLE)
        self._end = 0  # of the current token
        self._group = self._raw = ""
        self.advance()

    @property
    def at_name(self) -> bool:
        return self._group in _NAMES or self.token == "."

    @property
    def text_so_far(self) -> str:
        return self._text[: self._end]

    @property
    def span(self) -> tuple[int, int]:
        """The start and the end of the current token in the text."""
        return self._end - len(self._raw), self._end

    def names(self) -> list[TableName]:
        tables = [self.name()]
        while self.skip(","):
            tables.append(self.name())
        return tables

    def name(self, database: str | None = None) -> TableName:
        self.skip(".")
        first = self.identifier()
        if self.skip("."):
            return TableName(first, None if self.skip("*") else self.identifier())
        return TableName(database or self._database, first)

    def identifier(self) -> str:
        raw = self._raw
        if self._group not in _NAMES:
            raise NotUnderstoodError
        self.advance()
        return unquote(raw)

    def identifier_or_string(self) -> str:
        """Read a name that may also be written as a string, such as a user's."""
        if self.token.startswith("'"):
            return unquote(self.advance())
        return self.identifier()

    def advance(self) -> str:
        """Move to the next token, and return the one that was current."""
        previous = self.token
        match = self._pattern.match(self._text, self._end)
        assert match is not None
        assert match.lastgroup is not None
        self._end, self._group, self._raw = match.end(), match.lastgroup, match[match.lastgroup]
        if self._truncated and (self._end == len(self._text) or self._raw in ("'", '"', "`")):
            raise NotUnderstoodError  # the part that was not read may name more tables
        self.token = self._raw.upper() if self._group == "word" else self._raw
        if previous == "." and self._group == "word":
            self.token = f"`{self._raw}`"  # after a dot, even a reserved word is a name
        return previous

    def skip(self, *tokens: str) -> bool:
        """Move past any of `tokens`, and return whether there was one."""
        found = self.token in tokens
        while self.token in tokens:
            self.advance()
        return found

    def skip_one(self) -> str:
        """Move past a token, or past everything in parentheses, and return the first token."""
        first = self.advance()
        depth = int(first == "(")
        while depth and self.token:
            depth += {"(": 1, ")": -1}.get(self.advance(), 0)
        return first

    def find(self, *tokens: str, consume: bool = True) -> str:
        """Move to the first of `tokens` outside parentheses, and return it; "" if there is none."""
        while self.token and self.token not in tokens:
            self.skip_one()
        return self.advance() if consume else self.token

    def has(self, word: str) -> bool:
        """Return whether `word` follows, in parentheses or not."""
        while self.token and self.token != word:
            self.advance()
        return bool(self.token)
