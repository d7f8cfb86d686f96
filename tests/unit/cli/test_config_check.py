"""``kingbus config check`` reads the configuration and its files, starts nothing, and prints no secret."""

import json
import socket

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from support.saved_files import in_every_encoding

from kingbus_node.cli import main
from kingbus_node.cluster.transport import certificates

CONFIGURATION = """\
node: {name: n1, data_dir: data}
raft: {listen: 127.0.0.1, tls: {ca: raft/ca.crt, cert: raft/tls.crt, key: raft/tls.key}}
serve: {tls: {ca: serve/ca.crt, cert: serve/tls.crt, key: serve/tls.key}}
admin: {token_file: token, tls: {ca: admin/ca.crt, cert: admin/tls.crt, key: admin/tls.key}}
source:
  endpoints: [127.0.0.1]
  user_file: user
  password_file: password
  public_key_file: source.pem
  tls: {ca: source/ca.crt, cert: source/tls.crt, key: source/tls.key}
  failover: {admin_user_file: dba, admin_password_file: dba.password}
archive:
  url: s3://bucket/prefix
  endpoint: http://127.0.0.1:1
  credentials_file: credentials
  encryption: {key_file: keys}
  tls: {ca: archive/ca.crt}
"""
KEY = "5ec2e7" * 10 + "0000"
FILES = {
    "kingbus.yaml": CONFIGURATION,
    "users.yaml": "- {user: repl, password_file: repl.password, privileges: [REPLICATION SLAVE]}\n"
    "- {user: dba, password: s3cret-inline, require_tls: true, query_as: {user: app, password: s3cret-app}}\n",
    "user": "reader\n",
    "dba": "dba\n",
    **{name: f"s3cret-{name}\n" for name in ("repl.password", "password", "dba.password", "token")},
    "credentials": "[default]\naws_access_key_id = s3cret-id\naws_secret_access_key = s3cret-key\n",
    "keys": f"{KEY}\n",
}


@pytest.fixture(scope="module")
def public_key():
    key = rsa.generate_private_key(65537, 2048).public_key()
    return key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)


@pytest.fixture
def folder(tmp_path, public_key, monkeypatch):
    monkeypatch.setattr(socket, "socket", lambda *_, **__: pytest.fail("a socket was opened"))
    certificates.create_certificates(tmp_path, ["raft", "serve", "admin", "source", "archive"])
    (tmp_path / "source.pem").write_bytes(public_key)
    for name, content in FILES.items():
        (tmp_path / name).write_text(content)
    return tmp_path


def check(directory, *more, **environment):
    arguments = ["config", "check", "--config", str(directory / "kingbus.yaml"), *more]
    result = CliRunner(env=environment).invoke(main, arguments, catch_exceptions=False)
    for secret in ("s3cret", KEY, "PRIVATE KEY"):
        assert secret not in result.output
    return result


def test_prints_effective_settings_and_users_and_writes_nothing(folder):
    before = sorted(folder.rglob("*"))
    result = check(folder, KINGBUS_STORAGE__RETENTION__MAX_AGE="36 hours")
    assert (result.exit_code, result.stderr) == (0, "")
    lines = [" ".join(line.split()) for line in result.stdout.splitlines()]
    assert {
        "storage.retention.max_age 36h",
        "storage.retention.max_bytes 50GiB",
        "source.retry.initial 100ms",
        "source.endpoints 127.0.0.1:3306",
        "raft.isolation_timeout 3s",
        "raft.listen 127.0.0.1:7401",
        f"source.password_file {folder}/password",
        "repl yes no REPLICATION SLAVE -",
        "dba yes yes REPLICATION CLIENT, REPLICATION SLAVE app",
    } <= set(lines)
    assert sorted(folder.rglob("*")) == before


@in_every_encoding
def test_result_is_the_same_in_every_encoding(folder, encode):
    expected = check(folder, "-o", "json").stdout
    for file in folder.rglob("*"):
        if file.is_file():
            file.write_bytes(encode(file.read_text()))
    result = check(folder, "-o", "json")
    assert (result.exit_code, result.stderr, result.stdout) == (0, "", expected)


def test_warnings_go_to_stderr_and_into_json(folder):
    (folder / "kingbus.yaml").write_text(
        "source: {endpoints: [127.0.0.1], user: u, password_file: password}\n"
        "storage: {scrub: 7}\narchive: {endpoint: 'http://127.0.0.1:1'}\n"
    )
    (folder / "password").write_text("\n")
    (folder / "repl.password").write_text("s3cret \n")
    result = check(folder, "-o", "json", KINGBUS_STORAGE_RETENTION_MAX_AGE="3d")
    answer = json.loads(result.stdout)
    assert result.exit_code == 0
    assert answer["settings"]["storage"]["scrub"] == "7s"
    assert result.stderr.splitlines() == [f"Warning: {warning}" for warning in answer["warnings"]]
    expected = ("means 7 seconds", "nothing is archived", "MAX_AGE is ignored", "trailing spaces", "password is empty")
    for words, warning in zip(expected, answer["warnings"], strict=True):
        assert words in warning


def test_missing_password_file_in_users_directory_is_a_warning(folder):
    (folder / "users").mkdir()
    (folder / "users" / "users.yaml").write_text("- {user: cdc, password_file: cdc}")
    result = check(folder, KINGBUS_SERVE__USERS_FILE="users")
    assert result.exit_code == 0
    assert "Warning: serve.users_file: " in result.stderr
    assert "cdc cannot log in" in result.stderr


@pytest.mark.parametrize(
    ("name", "setting"),
    [
        ("users.yaml", "serve.users_file"),
        ("repl.password", "serve.users_file"),
        ("user", "source.user_file"),
        ("password", "source.password_file"),
        ("dba", "source.failover.admin_user_file"),
        ("dba.password", "source.failover.admin_password_file"),
        ("source.pem", "source.public_key_file"),
        ("token", "admin.token_file"),
        ("credentials", "archive.credentials_file"),
        ("keys", "archive.encryption.key_file"),
        ("archive/ca.crt", "archive.tls.ca"),
        *(
            (f"{section}/{name}", f"{section}.tls")
            for section in ("raft", "serve", "source", "admin")
            for name in ("ca.crt", "tls.crt", "tls.key")
        ),
    ],
)
def test_every_named_file_is_read(folder, name, setting):
    (folder / name).write_bytes(b"s3cret\0")
    result = check(folder)
    assert (result.exit_code, result.stdout) == (1, "")
    (line,) = result.stderr.splitlines()
    assert line.startswith(f"Error: {folder}/kingbus.yaml: {setting}")
    assert str(folder / name) in line


def test_read_token_must_differ_from_the_admin_token(folder):
    (folder / "copy").write_text(FILES["token"])
    result = check(folder, KINGBUS_ADMIN__READ_TOKEN_FILE="copy")
    assert result.exit_code == 1
    assert "has the admin token" in result.stderr


def test_all_bad_files_are_reported_at_once(folder):
    for name in ("repl.password", "token", "keys"):
        (folder / name).write_text("\n")
    assert len(check(folder).stderr.splitlines()) == 4


@pytest.mark.parametrize("account", ["reader", "dba"])
def test_query_as_must_not_name_an_account_of_kingbus(folder, account):
    (folder / "users.yaml").write_text(f"- {{user: cdc, password: x, query_as: {{user: {account}, password: s3cret}}}}")
    result = check(folder)
    assert result.exit_code == 1
    assert f"user 'cdc': query_as names '{account}', which is Kingbus's own account" in result.stderr


def test_shows_who_keeps_table_ids(folder):
    (folder / "users.yaml").write_text("- {user: a, password: x, keep_table_ids: true}\n- {user: b, password: x}")
    header, *rows = check(folder).stdout.splitlines()[-3:]
    assert header.endswith("KEEP TABLE IDS")
    assert [row.split()[-1] for row in rows] == ["yes", "no"]


FILTERED_USERS = """\
- {user: repl, password: s3cret, uncompress_events: true}
- user: cdc
  password: s3cret
  query_as: {user: app, password: s3cret}
  tables: {include: [shop.*, "`a.b`.c"], exclude: [shop.card_*, hr.*], skip_gtids: [0-1-5]}
"""
NOTE = "Note: queries of cdc are not filtered: only the source's grants limit them"


def test_filter_with_a_mistake_is_an_error(folder):
    (folder / "users.yaml").write_text(FILTERED_USERS.replace("card_*", "card_%"))
    result = check(folder)
    assert (result.exit_code, "'shop.card_%' is no wildcard" in result.stderr) == (1, True)


def test_lists_filters(folder):
    (folder / "users.yaml").write_text(FILTERED_USERS)
    result = check(folder)
    assert (result.exit_code, result.stderr) == (0, "")
    assert [" ".join(line.split()) for line in result.stdout.splitlines()[-4:]] == [
        "USER INCLUDE EXCLUDE SKIP GTIDS UNCOMPRESS EVENTS VIEWS AND TRIGGERS TRUST STATEMENTS",
        "repl - - - yes - -",
        "cdc shop.*, `a.b`.c shop.card_*, hr.* 0-1-5 no yes no",
        NOTE,
    ]


@pytest.mark.parametrize(
    ("table", "rows"),
    [
        ("shop.orders", ["yes shop.* -"]),
        ("`a.b`.c", ["yes `a.b`.c -"]),
        ("hr.pay", ["no - hr.*"]),
        ("shop._card_numbers_gho", ["no shop.* shop.card_*"]),
        ("shop.Card_x", ["yes if lower_case_table_names is 0 shop.* -", "no if it is 1 or 2 shop.* shop.card_*"]),
    ],
)
def test_table_option_shows_which_patterns_match(folder, table, rows):
    (folder / "users.yaml").write_text(FILTERED_USERS)
    assert [" ".join(line.split()) for line in check(folder, "--table", table).stdout.splitlines()] == [
        "TABLE USER ALLOWED INCLUDED BY EXCLUDED BY",
        f"{table} repl yes (no filter) - -",
        *(f"{table} cdc {row}" for row in rows),
        NOTE,
    ]


def test_table_option_is_repeatable_and_appears_in_json(folder):
    (folder / "users.yaml").write_text(FILTERED_USERS)
    answer = json.loads(check(folder, "--table", "hr.pay", "--table", "`Shop`.x", "-o", "json").stdout)
    assert [one["table"] for one in answer["tables"]] == ["hr.pay", "hr.pay", "Shop.x", "Shop.x"]
    assert answer["tables"][3] == {
        "table": "Shop.x",
        "user": "cdc",
        "filtered": True,
        "case_sensitive": {"allowed": False, "include": [], "exclude": []},
        "case_insensitive": {"allowed": True, "include": ["shop.*"], "exclude": []},
    }


@pytest.mark.parametrize("table", ["orders", "shop.*", "a.b.c", "", "shop. orders", "shop.a,b"])
def test_table_option_takes_one_whole_name(folder, table):
    result = check(folder, "--table", table)
    assert (result.exit_code, result.stdout) == (2, "")
    assert "--table" in result.stderr
