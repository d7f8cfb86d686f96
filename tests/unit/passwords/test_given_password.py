"""The password files that `kingbus users add` and `kingbus passwords rotate` take."""

import pytest
from support.errors import refused

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.changes.given_password import read_given_password


def test_password_is_read_as_an_editor_saved_it(tmp_path):
    (file := tmp_path / "password").write_text("caf\u00e9 au lait\r\n", encoding="utf-16")
    assert read_given_password(file) == "caf\u00e9 au lait".encode()


@pytest.mark.parametrize("content", [b"", b"secret ", b"secret\xe9", b"secret\x1b[A", b"secret" * 43])
def test_unusable_password_is_refused_and_not_shown(tmp_path, content):
    (file := tmp_path / "password").write_bytes(content)
    with refused(Reason.FILE) as refusal:
        read_given_password(file)
    assert "secret" not in str(refusal.value).replace(str(file), "")
