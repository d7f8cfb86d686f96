"""Users and password files as editors save them. No mistake in them may open an account or widen its privileges."""

import logging
import shutil

import pymysql
import pytest
from support.saved_files import in_every_encoding
from unit.serve.clients import Keys, TestServer

from kingbus_node.serve import users as module
from kingbus_node.serve.sql.privileges import Privilege
from kingbus_node.serve.users import UsersError, load_users, plaintext_password
from kingbus_node.wire.auth import sha2_digest

WITH_FILE = "- user: repl\n  password_file: repl.password\n"


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "_CHECK_SECONDS", 0.0)
    (tmp_path / "repl.password").write_text("secret\n")
    (tmp_path / "users.yaml").write_text(WITH_FILE)
    return tmp_path / "users.yaml"


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.mark.parametrize("content", [b"", b"\n", b"\r\n", b" \r\n", b"\xef\xbb\xbf\r\n", b"\xff\xfe\r\0\n\0"])
@pytest.mark.parametrize("layout", ["list", "list in a folder", "folder"])
def test_empty_password_file_is_refused(file, content, layout):
    (file.parent / "repl.password").write_bytes(content)
    if layout == "folder":
        file.unlink()
    with pytest.raises(UsersError, match=r"repl\.password: the password file of user '.*' is empty"):
        load_users(file if layout == "list" else file.parent)


def test_list_in_a_directory_can_declare_an_account_without_password(file):
    (file.parent / "open").touch()
    file.write_text(WITH_FILE + '- {user: open, password: ""}')
    assert load_users(file.parent)[0]["open"].empty


@pytest.mark.parametrize("text", ["", "# - {user: repl, password_file: repl.password, privileges: []}\n"])
def test_empty_list_in_a_directory_does_not_grant_all_privileges(file, text):
    file.write_text(text)
    with pytest.raises(UsersError, match=r"users\.yaml: is empty"):
        load_users(file.parent)


def test_emptied_password_file_admits_nobody(file, keys):
    shutil.copy(file, keys.directory)
    shutil.copy(file.parent / "repl.password", keys.directory)
    with TestServer(keys) as server:
        (keys.directory / "repl.password").write_text("\n")
        for password in ("", "secret"):
            with pytest.raises(pymysql.OperationalError, match="Access denied"):
                server.connect("repl", password).close()


def test_check_reports_an_invalid_users_file_until_it_is_fixed(file, monkeypatch):
    check = module.UsersFileCheck(file)
    assert check.problem() == ""
    with monkeypatch.context() as patch:
        patch.setattr(module, "load_users", lambda _: pytest.fail("unchanged files were read again"))
        assert check.problem() == ""
    (file.parent / "new.password").touch()
    file.write_text("- {user: repl, password_file: new.password}")
    assert "new.password: the password file of user 'repl' is empty" in check.problem()
    assert module.UsersFileCheck(file).problem() == check.problem()
    (file.parent / "new.password").write_text("filled")
    assert check.problem() == ""


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("- user: cdc\n  password: s3cret\n  privileges:\n#   - REPLICATION SLAVE\n",
         r"line 3: \[0\]\.privileges \(cdc\): has no items"),
        ("- {user: a, password: x}\n- user: cdc\n  plugins:\n  password: s3cret\n", r"line 3: \[1\]\.plugins \(cdc\)"),
        ("- user: cdc\n  password: |\n  require_tls: true\n", r"line 2: \[0\]\.password \(cdc\): is empty"),
        ("- user: one\n  password: s3cret\n  user: two\n  password: b\n",
         r"line 3, column 3: not valid YAML: duplicate key, first used in line 1 \(user\)"),
        ("- {user: a, password: x, privileges: [], privileges: [ALL]}", r"duplicate key.*\(privileges\)"),
        ("- {user: a, password: so, s3cret, s3cret}", "duplicate key"),
        ("- user: r\n\tpassword: s3cret\n", "line 2, column 1: not valid YAML: found a tab; use spaces"),
        ("- user: r\n  auth_string: *s3cret\n", r"line 2, .* put a value that begins with \* .* in quotes"),
    ],
)  # fmt: skip
def test_mistake_in_users_file_is_refused_with_its_line(file, text, words):
    file.write_text(text)
    with pytest.raises(UsersError, match=words) as caught:
        load_users(file)
    assert "s3cret" not in str(caught.value)


def test_merged_keys_may_be_overridden(file):
    file.write_text("- &a {user: a, password: x, privileges: [PROCESS]}\n- {<<: *a, user: b, password: ''}")
    user = load_users(file)[0]["b"]
    assert (user.privileges, user.empty) == ({Privilege.PROCESS}, True)


@pytest.mark.parametrize("password", ["0101", "12:00", "2024-02-31"])
def test_password_that_yaml_would_convert_is_read_as_typed(file, password):
    file.write_text(f"- user: a\n  password: {password}\n")
    assert load_users(file)[0]["a"].sha2 == sha2_digest(password.encode())
    assert plaintext_password(file, "a") == password


@in_every_encoding
def test_users_and_passwords_are_read_in_every_encoding(file, encode):
    file.write_bytes(encode(WITH_FILE))
    for name in ("repl.password", "cdc"):
        (file.parent / name).write_bytes(encode("sécret\n"))
    for path, user in ((file, "repl"), (file.parent, "repl"), (file.parent, "cdc")):
        assert load_users(path)[0][user].sha2 == sha2_digest("sécret".encode())
        assert plaintext_password(path, user) == "sécret"


def test_binary_password_file_is_refused(file):
    (file.parent / "repl.password").write_bytes(b"sec\0ret")
    with pytest.raises(UsersError, match=r"repl\.password: cannot be read: not text in UTF-8"):
        load_users(file)


def test_failed_login_logs_trailing_spaces_but_does_not_tell_the_client(file, keys, caplog):
    shutil.copy(file, keys.directory)
    (keys.directory / "repl.password").write_text("s3cret \r\n")
    with TestServer(keys) as server, caplog.at_level(logging.WARNING):
        with pytest.raises(pymysql.OperationalError) as refused:
            server.connect("repl", "s3cret")
        server.connect("repl", "s3cret ").close()
    assert refused.value.args[1] == "Access denied for user 'repl'@'127.0.0.1' (using password: YES)"
    assert "the password of this user in serve.users_file has trailing spaces" in caplog.text
    assert "s3cret" not in caplog.text
