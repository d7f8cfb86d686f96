"""The users file: its syntax, its error messages, and reloading."""

import logging
from pathlib import Path

import pytest

from kingbus_node.serve import users as module
from kingbus_node.serve.sql.privileges import (
    ALL,
    READER,
    Privilege,
)
from kingbus_node.serve.users import User, Users, UsersError, load_users
from kingbus_node.wire.auth import Plugin, native_hash, sha2_digest

STORED = (
    "0x244124303041247E44552A72612515321C73795F4E19645E330118454D616153426E7949312E3533674E41335854583430644A7236587648"
    "696E6169446C554A43595A75552F"
)
NATIVE = "*" + native_hash(b"replpw").hex().upper()


def load(directory: Path, text: str) -> dict[str, User]:
    path = directory / "users.yaml"
    path.write_text(text)
    return load_users(path)[0]


def test_password_works_with_both_auth_plugins(tmp_path: Path) -> None:
    account = load(tmp_path, "- {user: repl, password: replpw}")["repl"]
    assert account.plugins == (Plugin.CACHING_SHA2, Plugin.NATIVE)
    assert (account.native, account.sha2) == (native_hash(b"replpw"), sha2_digest(b"replpw"))
    assert "replpw" not in repr(account)


def test_plugins_may_be_limited_and_ordered(tmp_path: Path) -> None:
    text = "- {user: a, password: x, plugins: [mysql_native_password, caching_sha2_password]}\n"
    text += "- {user: b, password: x, plugins: [caching_sha2_password]}"
    accounts = load(tmp_path, text)
    assert accounts["a"].plugins == (Plugin.NATIVE, Plugin.CACHING_SHA2)
    assert accounts["b"].plugins == (Plugin.CACHING_SHA2,)


def test_password_file_is_relative_and_line_ending_is_stripped(tmp_path: Path) -> None:
    (tmp_path / "pw").write_bytes(b"replpw\r\n")
    account = load(tmp_path, "- {user: repl, password_file: pw}")["repl"]
    assert account.sha2 == sha2_digest(b"replpw")


def test_auth_string_enables_only_its_own_plugin(tmp_path: Path) -> None:
    accounts = load(tmp_path, f"- {{user: n, auth_string: '{NATIVE}'}}\n- {{user: s, auth_string: '{STORED}'}}")
    assert accounts["n"].plugins == (Plugin.NATIVE,)
    assert accounts["n"].native == native_hash(b"replpw")
    assert accounts["s"].plugins == (Plugin.CACHING_SHA2,)
    stored = accounts["s"].sha2_stored
    assert stored is not None
    assert stored.matches(b"replpw")


def test_explicit_empty_password_is_accepted(tmp_path: Path) -> None:
    assert load(tmp_path, "- {user: open, password: ''}")["open"].empty


def test_empty_users_file_has_no_accounts(tmp_path: Path) -> None:
    assert load(tmp_path, "") == {}


def test_user_can_only_replicate_by_default(tmp_path: Path) -> None:
    user = load(tmp_path, "- {user: repl, password: replpw}")["repl"]
    assert user.privileges == {Privilege.REPLICATION_SLAVE, Privilege.REPLICATION_CLIENT}
    assert not user.require_tls


@pytest.mark.parametrize(
    ("names", "privileges"),
    [
        ("[REPLICATION SLAVE]", {Privilege.REPLICATION_SLAVE}),
        ("[replication  slave, Replication_Client]", {Privilege.REPLICATION_SLAVE, Privilege.REPLICATION_CLIENT}),
        ("[BINLOG MONITOR, REPLICA MONITOR]", {Privilege.REPLICATION_CLIENT, Privilege.SLAVE_MONITOR}),
        ("[BINLOG_ADMIN, CONNECTION ADMIN, PROCESS]",
         {Privilege.BINLOG_ADMIN, Privilege.CONNECTION_ADMIN, Privilege.PROCESS}),
        ("[ALL]", ALL),
        ("[SUPER]", ALL),
        ("[]", set()),
    ],
)  # fmt: skip
def test_privileges_use_grant_names(tmp_path: Path, names: str, privileges: set[Privilege]) -> None:
    user = load(tmp_path, f"- {{user: a, password: x, privileges: {names}, require_tls: true}}")["a"]
    assert user.privileges == privileges
    assert user.require_tls


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("repl: s3cret", "expected a list of users, found a mapping"),
        ("- s3cret", r"\[0\]: expected a mapping with user and password, found a string"),
        ("- {password: s3cret}", r"\[0\].user: expected a name of 1 to 80 characters, found nothing"),
        ("- {user: a}", r"expected one of password, password_file, auth_string, found none"),
        ("- {user: a, password: s3cret, auth_string: s3cret}", "found password and auth_string"),
        ("- {user: a, password: 12345}", "expected a string .put it in quotes., found a number"),
        ("- {user: a, pasword: s3cret}", r"unknown key 'pasword': expected auth_string, keep_table_ids"),
        ("- {user: a, password: s3cret, plugins: [sha256_password]}", "expected a list of caching_sha2_password and"),
        ("- {user: a, password: s3cret, plugins: []}", "expected a list"),
        ("- {user: a, password: x}\n- {user: a, password: s3cret}", r"\[1\].user: 'a' is listed twice"),
        ("- {user: a, auth_string: s3cret}", r"expected \* and 40 hexadecimal digits"),
        ("- {user: a, auth_string: '*s3cret'}", r"expected \* and 40 hexadecimal digits"),
        (f"- {{user: a, auth_string: '{NATIVE}', plugins: [caching_sha2_password]}}", "mysql_native_password only"),
        ("- {user: a, password_file: s3cret}", "cannot be read: No such file"),
        ("- {user: a, password: s3cret, privileges: ALL}", r"privileges \(a\): expected a list of .*, found a string"),
        ("- {user: a, password: s3cret, privileges: [FILE]}", r"unknown privilege 'FILE': expected REPLICATION SLAVE"),
        ("- {user: a, password: s3cret, privileges: [1]}", "expected a list of REPLICATION SLAVE"),
        ("- {user: a, password: s3cret, require_tls: 'no'}", r"require_tls \(a\): expected true or false, found a"),
        ("- {user: a, password: s3cret, require_tls: 1}", "expected true or false, found a number"),
        ("- {user: a, password:s3cret}", r"\[0\]: a key without a value: expected auth_string, keep_table_ids"),
        ("- {user: a, password: so, s3cret}", r"\[0\]: a key without a value: expected auth_string, keep_table_ids"),
        ("- {user: a, password: 's3cret", "line 1, column 30: not valid YAML: check the quotes"),
        ("- {user: s3cret, password: 0x_}", "not valid YAML"),
        ("[s3cret, " * 5000, "not valid YAML"),
        (r'- {user: a, password: "s3cret\ud800"}', "users.yaml: contains an invalid character"),
        (r'- {user: a, password_file: "s3cret\0"}', "users.yaml: contains an invalid character"),
    ],
)
def test_error_names_the_location_but_not_the_secret(tmp_path: Path, text: str, problem: str) -> None:
    with pytest.raises(UsersError, match=problem) as caught:
        load(tmp_path, text)
    assert "password_file: s3cret" in text or "s3cret" not in str(caught.value)


def test_missing_users_file_is_reported() -> None:
    with pytest.raises(UsersError, match=r"/nowhere/users\.yaml: cannot be read"):
        load_users(Path("/nowhere/users.yaml"))


class ReloadedUsers:
    """A users file that is checked for changes on every lookup."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(module, "_CHECK_SECONDS", 0.0)
        self.path = directory / "users.yaml"
        (directory / "pw").write_text("one")
        self.write("- {user: repl, password_file: pw}")
        self.users = Users(self.path)

    def write(self, text: str) -> None:
        fresh = self.path.with_suffix(".new")  # replaced as a whole, as Kubernetes does with mounted Secrets
        fresh.write_text(text)
        fresh.replace(self.path)

    def digest(self, user: str = "repl") -> bytes | None:
        account = self.users.find(user)
        return account.sha2 if account else None


def test_a_rotated_password_is_in_force_without_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    watched = ReloadedUsers(tmp_path, monkeypatch)
    assert watched.digest() == sha2_digest(b"one")
    (tmp_path / "pw").write_text("another")
    assert watched.digest() == sha2_digest(b"another")
    watched.write("- {user: other, password: three}")
    assert watched.digest() is None
    assert watched.digest("other") == sha2_digest(b"three")


@pytest.mark.parametrize("mistake", ["- {user: other}", "- {user: other, password: 0x_}", "- {user: other", "- \t: ["])
def test_invalid_reload_keeps_the_unchanged_users(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, mistake: str
) -> None:
    watched = ReloadedUsers(tmp_path, monkeypatch)
    watched.write(f"# users\n- {{user: repl, password_file: pw}}\n{mistake}\n")
    with caplog.at_level(logging.ERROR):
        assert watched.digest() == sha2_digest(b"one")
        assert watched.digest() == sha2_digest(b"one")
    assert len(caplog.records) == 1
    watched.write("- {user: repl, password: new}")
    assert watched.digest() == sha2_digest(b"new")


@pytest.mark.parametrize(
    "edited",
    [
        "- {user: other, password: x, require_ssl: true}",
        "- {user: other, password: 'x}",
        "- {user: repl, password: changed}\n- {user: other}",
        "- {user: repl, password_file: pw, tables: {include: [shop.*]}}\n- {user: other}",
        "- {user: repl, password_file: pw, tabels: {include: [shop.*]}}",
        "- user: repl\n  password_file: pw\n tables:\n    include:\n    - shop.*",
    ],
)
def test_typo_undoes_no_removal_and_no_restriction(tmp_path, monkeypatch, edited):
    watched = ReloadedUsers(tmp_path, monkeypatch)
    watched.write(edited)
    assert watched.users.problem()
    assert (watched.digest(), watched.digest("other")) == (None, None)


def test_users_stay_while_an_editor_has_moved_the_file_away(tmp_path, monkeypatch):
    watched = ReloadedUsers(tmp_path, monkeypatch)
    watched.path.unlink()
    assert (bool(watched.users.problem()), watched.digest()) == (True, sha2_digest(b"one"))


@pytest.mark.parametrize("target", ["missing", "users.yaml"])
def test_list_that_is_a_broken_link_lifts_no_filter(tmp_path, target):
    (tmp_path / "cdc").write_text("secret")
    (tmp_path / "users.yaml").symlink_to(target)
    with pytest.raises(UsersError, match="cannot be read"):
        load_users(tmp_path)


def test_copy_of_a_password_file_is_no_user(tmp_path):
    users = {"cdc", "jane.doe", "old", "cdc-2", "backup_tool"}
    for name in (*users, "cdc.bak", "cdc.OLD", "cdc~", "#cdc#", "cdc (1)", "cdc.bak-2026.01", "gone.orig"):
        (tmp_path / name).write_text(f"password of {name}")
    assert load_users(tmp_path)[0].keys() == users


def test_missing_password_file_is_loaded_once_it_appears(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    watched = ReloadedUsers(tmp_path, monkeypatch)
    watched.write("- {user: repl, password_file: later}")
    assert watched.digest() is watched.digest() is None
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    (tmp_path / "later").write_text("two")
    assert watched.digest() == sha2_digest(b"two")


@pytest.mark.parametrize("file", ["users.yaml", "pw"])
def test_a_file_that_changes_while_it_is_read_is_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str
) -> None:
    watched = ReloadedUsers(tmp_path, monkeypatch)

    def load_late(path: Path) -> tuple[dict[str, User], tuple[Path, ...]]:
        """Change a file after it was read but before the result is used."""
        loaded = load_users(path)
        if file == "pw":
            (tmp_path / "pw").write_text("third")
        else:
            watched.write("- {user: repl, password: third, require_tls: true}")
        return loaded

    monkeypatch.setattr(module, "load_users", load_late)
    watched.write("- {user: repl, password_file: pw, privileges: [PROCESS]}")
    assert watched.digest() in (sha2_digest(b"one"), sha2_digest(b"third"))
    monkeypatch.setattr(module, "load_users", load_users)
    account = watched.users.find("repl")
    assert account is not None
    assert (account.sha2, account.require_tls) == (sha2_digest(b"third"), file == "users.yaml")
    assert watched.users.find("repl") is account, "it is read once"


def test_sha2_cache_survives_a_reload(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    watched = ReloadedUsers(tmp_path, monkeypatch)
    watched.write(f"- {{user: s, auth_string: '{STORED}'}}")
    account = watched.users.find("s")
    assert account is not None
    account.sha2 = sha2_digest(b"replpw")
    watched.write(f"- {{user: s, auth_string: '{STORED}'}}\n- {{user: t, password: x}}")
    assert watched.digest("s") == sha2_digest(b"replpw")
    watched.write("- {user: s, password: changed}")
    assert watched.digest("s") == sha2_digest(b"changed")


def _mounted(directory: Path, version: str, users: dict[str, str]) -> None:
    """Mount a Secret as the kubelet does: the files are symlinks into a directory that is swapped atomically."""
    data = directory / f"..{version}"
    data.mkdir()
    for user, password in users.items():
        (data / user).write_text(password)
        if not (directory / user).is_symlink():
            (directory / user).symlink_to(f"..data/{user}")
    link = directory / "..new"
    link.symlink_to(data.name)
    link.replace(directory / "..data")
    for file in directory.iterdir():
        if not file.name.startswith(".") and file.name not in users:
            file.unlink()


def test_users_directory_has_one_user_per_file(tmp_path: Path) -> None:
    _mounted(tmp_path, "1", {"repl": "replpw\n", "cdc": "other"})
    accounts, _ = load_users(tmp_path)
    assert set(accounts) == {"repl", "cdc"}
    assert accounts["repl"].sha2 == sha2_digest(b"replpw")


def test_changed_secret_is_reloaded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_CHECK_SECONDS", 0.0)
    _mounted(tmp_path, "1", {"repl": "old", "gone": "x"})
    users = Users(tmp_path)
    _mounted(tmp_path, "2", {"repl": "new", "added": "y"})
    account = users.find("repl")
    assert account is not None
    assert account.sha2 == sha2_digest(b"new")
    assert users.find("gone") is None
    assert users.find("added") is not None


def test_users_yaml_in_a_directory_restricts_its_users(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A Secret with a key for each user, and one that limits some of them."""
    monkeypatch.setattr(module, "_CHECK_SECONDS", 0.0)
    limited = "- {user: cdc, password_file: cdc, privileges: [REPLICATION SLAVE], require_tls: true}\n"
    secret = {"repl": "replpw", "cdc": "other", "users.yaml": limited}
    _mounted(tmp_path, "1", secret)
    users = Users(tmp_path)
    assert set(load_users(tmp_path)[0]) == {"repl", "cdc"}
    repl, cdc = users.find("repl"), users.find("cdc")
    assert repl is not None
    assert cdc is not None
    assert (repl.privileges, repl.require_tls) == (READER, False)
    assert (cdc.privileges, cdc.require_tls) == (frozenset((Privilege.REPLICATION_SLAVE,)), True)
    assert cdc.sha2 == sha2_digest(b"other")
    _mounted(tmp_path, "2", secret | {"cdc": "rotated", "users.yaml": limited + "- {user: new, password: x}"})
    cdc = users.find("cdc")
    assert cdc is not None
    assert (cdc.sha2, cdc.require_tls) == (sha2_digest(b"rotated"), True)
    assert users.find("new") is not None


def test_referenced_password_file_is_not_also_a_user(tmp_path: Path) -> None:
    """The file only holds a password; its name is not a user name."""
    _mounted(tmp_path, "1", {"cdc.password": "x", "users.yaml": "- {user: cdc, password_file: cdc.password}"})
    assert set(load_users(tmp_path)[0]) == {"cdc"}


def test_invalid_users_yaml_in_a_directory_is_refused(tmp_path: Path) -> None:
    _mounted(tmp_path, "1", {"cdc": "x", "users.yaml": "- {user: cdc, password_file: cdc, privilege: []}"})
    with pytest.raises(UsersError, match=r"users\.yaml: line 1: \[0\]: unknown key 'privilege'"):
        load_users(tmp_path)


def test_listed_user_without_password_file_does_not_block_others(tmp_path: Path) -> None:
    """On Kubernetes the list and the passwords come from two objects, and one may be updated later."""
    listed = "- {user: cdc, password_file: cdc, privileges: []}"
    _mounted(tmp_path, "1", {"repl": "x", "users.yaml": listed})
    accounts, _ = load_users(tmp_path)
    assert accounts["repl"].sha2 == sha2_digest(b"x")
    assert (accounts["cdc"].sha2, accounts["cdc"].native, accounts["cdc"].empty) == (None, None, False)
    _mounted(tmp_path, "2", {"repl": "x", "cdc": "y", "users.yaml": listed})
    assert load_users(tmp_path)[0]["cdc"].privileges == frozenset()


def test_decoy_for_unknown_user_is_stable_and_mimics_real_accounts(tmp_path: Path) -> None:
    plugins = "caching_sha2_password", "mysql_native_password"
    kinds = ["{user: a, password: x}", *(f"{{user: {one}, password: x, plugins: [{one}]}}" for one in plugins)]
    here, there = tmp_path / "here.yaml", tmp_path / "there.yaml"
    here.write_text(f"[{', '.join(kinds)}]")
    there.write_text(f"[{', '.join(reversed(kinds))}]")
    names = [f"nobody{number}" for number in range(64)]
    asked = [Users(here).decoy(name, b"key").plugins for name in names]
    assert asked == [Users(there).decoy(name, b"key").plugins for name in names]
    assert asked != [Users(here).decoy(name, b"another").plugins for name in names]
    assert set(asked) == {tuple(Plugin), (Plugin.CACHING_SHA2,)}, (
        "who mistypes his name may have a client without native"
    )
    here.write_text(f"[{kinds[-1]}]")
    assert Users(here).decoy("a", b"key").plugins == (Plugin.NATIVE,)
    here.write_text("[]")
    assert Users(here).decoy("a", b"key").plugins == tuple(Plugin)


def test_query_as_names_an_account_whose_password_is_never_printed(tmp_path):
    (tmp_path / "source.pw").write_bytes(b"secret\r\n")
    user = load(tmp_path, "- {user: cdc, password: x, query_as: {user: app, password_file: source.pw}}")["cdc"]
    assert (user.query_as.user, user.query_as.password) == ("app", b"secret")
    assert "secret" not in repr(user)
    assert tmp_path / "source.pw" in load_users(tmp_path / "users.yaml")[1]


@pytest.mark.parametrize(
    "account",
    [
        "",
        "app",
        "{user: app}",
        "{user: app, password:secret}",
        "{user: '', password: secret}",
        "{user: app, password: 1}",
    ],
)
def test_invalid_query_as_is_refused_without_quoting_it(tmp_path, account):
    with pytest.raises(UsersError, match=r"line 3: \[0\]\.query_as \(cdc\): ") as raised:
        load(tmp_path, f"- user: cdc\n  password: x\n  query_as: {account}\n")
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("present", [["own"], ["at-source"], ["own", "at-source"]])
def test_password_file_of_query_as_never_becomes_a_user(tmp_path, present):
    for name in present:
        (tmp_path / name).write_text("secret")
    (tmp_path / "users.yaml").write_text(
        "- {user: cdc, password_file: own, query_as: {user: app, password_file: at-source}}"
    )
    accounts, _ = load_users(tmp_path)
    assert list(accounts) == ["cdc"]
    assert (accounts["cdc"].sha2 is not None) == (len(present) == 2)
