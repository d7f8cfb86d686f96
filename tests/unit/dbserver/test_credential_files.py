"""The replication user and password are read on every connect, so a changed Secret takes effect."""

from pathlib import Path

import pytest

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.errors import Refused
from kingbus_node.util.addresses import Address


def settings(file: Path | None) -> SourceSettings:
    return SourceSettings(endpoints=(Address("db", 3306),), user="configured", user_file=file)


def test_configured_user_is_used_without_user_file() -> None:
    assert read_user(settings(None)) == "configured"


def test_user_file_overrides_user_and_is_reloaded(tmp_path: Path) -> None:
    file = tmp_path / "username"
    file.write_text("repl\n")
    assert read_user(settings(file)) == "repl"
    file.write_text("other")
    assert read_user(settings(file)) == "other"


@pytest.mark.parametrize("content", [None, b"", b" \n", b"\xff"])
def test_missing_empty_or_invalid_user_file_is_refused(tmp_path: Path, content: bytes | None) -> None:
    file = tmp_path / "username"
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(Refused, match=r"source\.user_file"):
        read_user(settings(file))
