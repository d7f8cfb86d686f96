"""The SQL lexer: tokens as MySQL's manual defines them, and bounded cost for hostile statements."""

import itertools
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.serve.sql.lexer import (
    Grammar,
    TokenKind,
    tokenize,
)
from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, MySQLError

MYSQL = Grammar.of("9.7.4-2", mariadb=False)
MARIADB = Grammar.of("10.11.19-MariaDB-log", mariadb=True)


def values(text: str, grammar: Grammar = MYSQL) -> list[str]:
    return [token.value for token in tokenize(text, grammar)[:-1]]


def test_grammar_parses_version_for_executable_comments() -> None:
    assert (MYSQL.version, MARIADB.version) == (90704, 101119)
    assert Grammar.of("weird", mariadb=False).version == 0


@pytest.mark.parametrize(
    ("text", "tokens"),
    [
        ("SELECT @@GLOBAL.SERVER_ID", ["SELECT", "@@", "GLOBAL", ".", "SERVER_ID"]),
        ("set @a:=1,@`b c` = 2", ["set", "a", ":=", "1", ",", "b c", "=", "2"]),
        ("select 'it''s', \"a\\n\\\"b\"", ["select", "it's", ",", 'a\n"b']),
        ("x'4142' 0x43", ["AB", "C"]),
        ("1.5 .5 5.", ["1.5", ".5", "5."]),
        ("a -- comment\nb # another\nc /* third */ d", ["a", "b", "c", "d"]),
        ("5--1", ["5", "-", "-", "1"]),
    ],
)
def test_statements_are_split_into_tokens(text: str, tokens: list[str]) -> None:
    assert values(text) == tokens


def test_token_kinds() -> None:
    kinds = [token.kind for token in tokenize("w `q` 's' 1 @u =", MYSQL)]
    assert kinds == [
        TokenKind.WORD,
        TokenKind.QUOTED,
        TokenKind.STRING,
        TokenKind.NUMBER,
        TokenKind.USER_VARIABLE,
        TokenKind.OPERATOR,
        TokenKind.END,
    ]


@pytest.mark.parametrize(
    ("text", "mysql", "mariadb"),
    [
        ("/*!40101 SET x*/", ["SET", "x"], ["SET", "x"]),
        ("/*! SET x*/", ["SET", "x"], ["SET", "x"]),
        ("/*!80000 SET x*/", ["SET", "x"], []),
        ("/*!99999 SET x*/", [], []),
        ("/*M!100100 SET x*/", [], ["SET", "x"]),
        ("/*M! SET x*/", [], ["SET", "x"]),
        ("/*!100100 SET x*/", [], ["SET", "x"]),
    ],
)
def test_executable_comments_depend_on_flavour_and_version(text: str, mysql: list[str], mariadb: list[str]) -> None:
    assert values(text) == mysql
    assert values(text, MARIADB) == mariadb


def test_invalid_utf8_bytes_are_preserved() -> None:
    raw = b"select '\xff\xfe'"
    token = tokenize(raw.decode("utf-8", "surrogateescape"), MYSQL)[1]
    assert token.value.encode("utf-8", "surrogateescape") == b"\xff\xfe"


@pytest.mark.parametrize("text", ["'open", '"open', "`open", "/* open", "/*!40101 open", "*/", "\0"])
def test_invalid_token_is_a_syntax_error_with_line_number(text: str) -> None:
    with pytest.raises(MySQLError, match="You have an error in your SQL syntax") as caught:
        tokenize(f"select 1,\n{text}", MYSQL)
    assert caught.value.code == ErrorCode.PARSE
    assert caught.value.message.endswith("at line 2")


@pytest.mark.parametrize(
    "text",
    [
        "select '" + "a" * 1_000_000,
        "select '" + "\\'" * 500_000,
        "`" * 999_999,
        "@'" * 500_000,
        "/*" * 500_000,
        "/*!" * 300_000,
        "1" * 1_000_000,
        "a," * 500_000,
    ],
)
def test_hostile_statement_has_bounded_tokens_and_cpu_time(text: str) -> None:
    started = time.process_time()
    try:
        found = len(tokenize(text, MYSQL))
    except MySQLError as refused:
        found = refused.code
    assert found <= limits.TOKENS + 1
    assert time.process_time() - started < 3


@pytest.mark.fuzz
@given(st.text(max_size=200))
def test_arbitrary_text_gives_tokens_or_a_syntax_error(text: str) -> None:
    try:
        tokens = tokenize(text, MYSQL)
    except MySQLError as refused:
        code: int | None = refused.code
    else:
        code = None
        assert tokens[-1].kind is TokenKind.END
        assert all(one.end <= other.start for one, other in itertools.pairwise(tokens))
    assert code in (None, ErrorCode.PARSE)
