"""Nodes accept the old and the new secret while it is being changed, and only then."""

from pathlib import Path

import pytest
from support.clients.passwords import native_response

from kingbus_node.admin.auth import Access, AccessControl
from kingbus_node.config.schema import AdminSettings
from kingbus_node.serve import users as users_module
from kingbus_node.serve.users import User, Users, load_users
from kingbus_node.util.rotating import companions
from kingbus_node.util.tokens import TokenFile
from kingbus_node.wire.auth import Login, Outcome, Plugin, native_hash, sha2_response

SCRAMBLE = bytes(range(1, 21))


def accepted(user: User | None, plugin: Plugin) -> list[bytes]:
    assert user is not None
    respond = native_response if plugin is Plugin.NATIVE else sha2_response

    def logs_in(password: bytes) -> bool:
        login = Login(user, scramble=SCRAMBLE, greeting_plugin=plugin, secure=True, public_key=b"", decrypt=bytes)
        is_accepted = login.begin(plugin, respond(password, SCRAMBLE)).outcome is Outcome.ACCEPTED
        assert not is_accepted or login.matched.native == native_hash(password)
        return is_accepted

    return list(filter(logs_in, (b"old", b"new", b"other", b"")))


@pytest.mark.parametrize("plugin", Plugin)
@pytest.mark.parametrize("form", ["list", "directory"])
def test_user_has_both_passwords_until_the_companions_are_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, plugin: Plugin, form: str
) -> None:
    monkeypatch.setattr(users_module, "_CHECK_SECONDS", 0.0)
    file = tmp_path / "repl"
    file.write_text("old")
    if form == "list":
        (tmp_path / "users.yaml").write_text("- {user: repl, password_file: repl}")
    path = tmp_path / "users.yaml" if form == "list" else tmp_path
    users, (old, new) = Users(path), companions(file)
    assert accepted(users.find("repl"), plugin) == [b"old"]

    old.write_text("old")
    new.write_text("new\r\n", encoding="utf-16")
    assert accepted(users.find("repl"), plugin) == [b"old", b"new"]
    assert list(load_users(path)[0]) == ["repl"]
    file.write_text("new\n")
    assert accepted(users.find("repl"), plugin) == [b"old", b"new"]

    old.write_text("\n")
    new.unlink()
    assert accepted(users.find("repl"), plugin) == [b"new"]


def test_admin_api_accepts_both_tokens_until_the_companions_are_gone(tmp_path: Path) -> None:
    file = tmp_path / "token"
    token, (old, new) = TokenFile(file), companions(file)
    control = AccessControl(AdminSettings(token_file=file))

    def valid() -> list[str]:
        return [given for given in ("old", "new", "other", "") if control.access_of(given) is Access.ADMIN]

    for path, content in ((file, "old"), (old, "old"), (new, "new\n")):
        path.write_text(content)
    assert valid() == ["old", "new"]
    assert token.read() == "old"
    file.write_text("new\n")
    assert valid() == ["old", "new"]
    old.write_text("")
    new.unlink()
    assert valid() == ["new"]


def test_companions_of_a_hidden_file_can_be_keys_of_a_secret() -> None:
    assert companions(Path("users/.cdc")) == (Path("users/.cdc.rotating-old"), Path("users/.cdc.rotating-new"))
