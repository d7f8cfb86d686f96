"""The comparison of the manual's output with a real run ignores what varies, and nothing else."""

import pytest
from support import golden, outputs
from support.outputs import Output


def block(text: str) -> Output:
    return Output("page.md", 0, "# Page", "test_page", "", text)


@pytest.mark.parametrize(
    ("shown", "real"),
    [
        ("Storage  811 B in 1 segment, oldest 15.7 s ago", "Storage   1.2 MiB in 3 segments, oldest 2.1 min ago"),
        ("node-1  leader\nnode-2  follower", "node-1  follower\nwaiting for node-3\nnode-2  leader"),
        ("at 763935d1-037b-11f2-b6a5-02fc00000001:1-3", "at aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee:1"),
        ("stored 20261229T112957.202Z-3a1ed1", "stored 20270101T000000.000Z-ffffff"),
        ("1 table is equal at 2026-12-29T11:32:02Z", "12 tables are equal at 2027-01-01T00:00:00.5Z"),
        ("…\nSource  db1:3306, … lag 0.0 s", "Ready yes\nSource  db1:3306, connected, lag 3 s"),
    ],
)
def test_values_that_vary_are_not_stale(shown: str, real: str) -> None:
    assert block(shown).stale_lines(real) == []


@pytest.mark.parametrize("real", ["Source db2:3306 yes", "Source db1:3306 no", "Source db1:3306 yes, but", ""])
def test_other_words_and_servers_are_stale(real: str) -> None:
    assert block("Source db1:3306 yes").stale_lines(real) == ["Source db1:3306 yes"]


def test_stale_block_fails_until_it_is_rewritten(tmp_path, monkeypatch, request) -> None:
    page = tmp_path / "page.md"
    text = f"# Page\n\n```text {request.node.name}\n…\nProtected  no\n```\n"
    page.write_text(text)
    monkeypatch.setattr(outputs, "ROOT", tmp_path)
    monkeypatch.delenv(golden.WRITE, raising=False)
    real = "Source  db1\nProtected  yes\n"
    with pytest.raises(AssertionError, match="stale output"):
        outputs.check("page.md", "# Page", real)
    monkeypatch.setenv(golden.WRITE, "1")
    outputs.check("page.md", "# Page", real)
    assert page.read_text() == text.replace("Protected  no", "Protected  yes")


def test_renaming_keeps_tables_aligned() -> None:
    real = (
        "Source     127.0.0.1:40001\nProtected  yes\nSERVER           ROLE\n127.0.0.1:40001  source\n| a  |\n| b  |\n"
    )
    shown = "Source     db1:3306\nProtected  yes\nSERVER    ROLE\ndb1:3306  source\n| a  |\n| b  |\n"
    assert outputs.renamed(real, {"127.0.0.1:40001": "db1:3306"}) == shown
