"""The kind of a statement, behind whatever may stand in front of its verb."""

import pytest

from kingbus_node.binlog.statement_kind import StatementKind, statement_kind


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("-- a\n# b\n/* c */ /*!40000 truncate t */", StatementKind("TRUNCATE")),
        ("WITH RECURSIVE a (n) AS (SELECT 1), b AS (SELECT ')') UPDATE t, a SET v = n", StatementKind("UPDATE")),
        ("SET STATEMENT sql_mode = 'FOR' FOR ALTER ONLINE TABLE t FORCE", StatementKind("ALTER", "TABLE")),
        ("SET STATEMENT a = NEXT VALUE FOR flush FOR DELETE FROM t", StatementKind()),
        ("CREATE OR REPLACE TEMPORARY TABLE t (a INT)", StatementKind("CREATE", "TABLE", True, True)),
        ("ALTER DEFINER = event@user SQL SECURITY DEFINER VIEW v AS SELECT 1", StatementKind("ALTER", "VIEW")),
        ("/* never closed DROP TABLE t", StatementKind()),
        ("--DROP TABLE t", StatementKind()),
        ("", StatementKind()),
    ],
)
def test_statement_kind_is_that_of_the_main_verb(text, kind):
    assert statement_kind(text) == kind


def test_word_at_the_end_of_a_truncated_statement_is_no_verb():
    assert statement_kind("/* a */ DO", truncated=True) == StatementKind()
