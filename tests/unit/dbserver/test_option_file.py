"""The DBA's login, as read from a MySQL option file."""

import codecs
from pathlib import Path

import pytest
from support.errors import refused

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.option_file import CLIENT_GROUPS, OptionFile, format_client_options


@pytest.fixture
def read(tmp_path: Path):
    def read(content: str | bytes) -> Login:
        (tmp_path / "my.cnf").write_bytes(content.encode() if isinstance(content, str) else content)
        return Login.read(tmp_path / "my.cnf")

    return read


@pytest.mark.parametrize(
    ("written", "password"),
    [
        ("a b  # comment", b"a b"),
        ('"a#b" # comment', b"a#b"),
        ("' a\"b '", b' a"b '),
        (r'"a\"#b"', b'a"#b'),
        (r"a\sb\\c\d\t", b"a b\\c\\d\t"),
        ("a=b;c", b"a=b;c"),
        ('"a', b'"a'),
        ("", b""),
    ],
)
def test_values_are_unquoted_as_mysql_does(read, written: str, password: bytes) -> None:
    assert read(f"[client]\nuser = dba\npassword = {written}\n").password == password


@pytest.mark.parametrize("encode", [lambda text: codecs.BOM_UTF8 + text.encode(), lambda text: text.encode("utf-16")])
def test_file_from_windows_is_read(read, encode) -> None:
    login = read(encode("[Client]\r\nuser=dba\r\npassword=é\r\n"))
    assert (login.user, login.password) == ("dba", "é".encode())


def test_last_value_of_the_client_groups_and_included_files_wins(read, tmp_path: Path) -> None:
    (tmp_path / "d").mkdir()
    (tmp_path / "d" / "a.cnf").write_text("[client]\npassword=included\nuser=early\n")
    (tmp_path / "d" / "b.txt").write_text("[client]\npassword=ignored\n")
    login = read(f"[client]\npassword=first\n!includedir {tmp_path}/d\nloose_user=dba\n[mysqld]\nuser=mysql\n")
    assert (login.user, login.password) == ("dba", b"included")


@pytest.mark.parametrize(
    ("options", "mode"),
    [
        ("", "preferred"),
        ("ssl", "required"),
        ("skip-ssl", "disabled"),
        ("ssl_mode=Verify_Identity\nssl-ca=/ca", "verify-identity"),
        ("ssl-ca=/ca", "verify-ca"),
        ("ssl-ca=/ca\nssl-verify-server-cert", "verify-identity"),
        ("ssl-ca=/ca\ndisable-ssl-verify-server-cert", "required"),
    ],
)
def test_tls_options_of_both_flavours_give_the_mode(read, options: str, mode: str) -> None:
    assert read(f"[client]\nuser=dba\n{options}\n").tls.mode == mode


@pytest.mark.parametrize(
    "content",
    [
        "password=s3cret\n",
        "[mysqldump]\npassword=s3cret\n",
        "[client\npassword=s3cret\n",
        "[client]\npassword: s3cret\n",
        "[client]\npassword\n",
        "[client]\nssl-mode=s3cret\n",
        "[client]\nssl-mode=VERIFY_CA\n",
        "[client]\nssl-crl=/crl\n",
        "!include {path}\n",
        "!include {path}.missing\n",
    ],
)
def test_bad_file_is_refused_by_name_without_its_content(read, tmp_path: Path, content: str) -> None:
    with refused(Reason.FILE, naming="my.cnf") as caught:
        read(content.format(path=tmp_path / "my.cnf"))
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize(
    ("content", "password", "groups"),
    [
        ("[mysql]\nuser=dba\npassword=p\nprompt=\\u> \nno-auto-rehash", b"p", "[mysql]"),
        ("[client]\nport=1\n[mariadb-client]\nuser=dba\npassword=p", b"p", "[mariadb-client]"),
        ("[client]\nuser=dba\n[mysql]\npassword=p", b"p", "[client] and [mysql]"),
        ("[client]\nuser=dba\npassword=p\n[mysql]\nuser=reader\npassword=other\nnot an option", b"p", "[client]"),
        ("[client]\nuser=dba\n[mysql]\nuser=reader\npassword=other", b"", "[client]"),
        ("[client]\nuser=dba\n[mysql]\npassword", b"", "[client]"),
    ],
)
def test_group_of_the_sql_client_completes_a_login_and_replaces_none(read, content, password, groups) -> None:
    login = read(content)
    assert (login.user, login.password) == ("dba", password)
    assert f"from the {groups} group" in login.origin
    assert (login.file is not None) == (groups == "[client]")  # advice passes that file to mysqldump


def test_login_under_mysql_keeps_its_tls_options(read) -> None:
    assert read("[client]\nssl-ca=/ca\n[mysql]\npassword=p\nssl-mode=VERIFY_IDENTITY").tls.mode == "verify-identity"


def test_missing_include_is_skipped(read, tmp_path: Path) -> None:
    assert read(f"[client]\nuser=dba\n!include {tmp_path}/gone.cnf\npassword=p\n").password == b"p"


@pytest.mark.parametrize(
    ("rest", "cause"), [("[mysqldump]\npassword=s3cret", "[mysqldump]"), ("!include /no/such.cnf", "/no/such.cnf")]
)
def test_login_without_password_names_the_likely_cause_instead_of_a_new_account(read, rest, cause) -> None:
    assert read("[client]\nuser=dba\n").remedy_file is not None
    login = read(f"[client]\nuser=dba\n{rest}\n")
    assert cause in login.origin
    assert "s3cret" not in login.origin
    assert login.remedy_file is None


def test_only_the_default_file_may_be_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert Login.read(None).password == b""
    with refused(Reason.FILE):
        Login.read(tmp_path / ".my.cnf")
    (tmp_path / ".my.cnf").write_text("[client]\npassword=home\n")
    assert Login.read(None).password == b"home"


def test_written_options_are_read_back(tmp_path: Path) -> None:
    options = {"password": " \"'#\\n\n\r\t\udce9 \\"}
    (tmp_path / "my.cnf").write_bytes(format_client_options(options))
    assert dict(OptionFile(tmp_path / "my.cnf").options(CLIENT_GROUPS)) == options
