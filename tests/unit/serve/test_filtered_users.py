"""Table filters in the users file. No mistake in it may leave a user with all tables."""

import pytest

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.serve import users as module
from kingbus_node.serve.users import Users, UsersError, filter_warnings, load_users, replication_user

SHOP = TableFilter(("shop.*",))
TABLES = 'tables: {include: ["shop.*"]}'


def write(directory, files):
    for name, content in files.items():
        (directory / name).write_text(content)
    return directory


def filters(path):
    return {name: user.tables for name, user in load_users(path)[0].items()}


@pytest.fixture(autouse=True)
def reload_at_once(monkeypatch):
    monkeypatch.setattr(module, "_CHECK_SECONDS", 0.0)


def test_filter_and_uncompress_events_are_read(tmp_path):
    text = "- {user: a, password: x, tables: {exclude: [hr.*], skip_gtids: [0-1-5]}, uncompress_events: true}\n"
    accounts, _ = load_users(write(tmp_path, {"users.yaml": text + "- {user: b, password: x}"}) / "users.yaml")
    assert [(user.tables, user.uncompress_events) for user in accounts.values()] == [
        (TableFilter(("*.*",), ("hr.*",), ("0-1-5",)), True),
        (None, False),
    ]


@pytest.mark.parametrize("password", ["password: x", "password_file: not-there-yet"])
@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("  tables:", "line 3: [0].tables (cdc): expected include or exclude"),
        ("  tables: {}", "expected include or exclude"),
        ("  tables: [shop.*]", "expected include or exclude"),
        ("  tables: {include: []}", "no patterns to include"),
        ("  tables: {exclude: []}", "no patterns to include"),
        ("  tables:\n    include:\n    # - shop.*", "include has no items"),
        ("  tables: {includes: [shop.*], exclude: [hr.*]}", "unknown key 'includes'"),
        ("  table: {include: [shop.*]}", "unknown key 'table'"),
        ("  tables:\n  include: [shop.*]", "unknown key 'include'"),
        ("  tables:\n    include: [shop.*]\n  exclude: [shop.cards]", "unknown key 'exclude'"),
        (f"    {TABLES}", "check the indentation"),
        (TABLES, "check the indentation"),
        (f"- {TABLES}", "[1].user: expected a name"),
        (f"  {TABLES}\n  tables: {{include: ['*.*']}}", "duplicate key"),
        ("  tables:\n    exclude: [hr.*]\n    exclude: [shop.cards]", "duplicate key"),
        ("  tables: {exclude: [hr]}", "expected DATABASE.TABLE"),
        ("  tables: {exclude: ['hr\\..*']}", "not a regular expression"),
        ('  tables: {exclude: ["hr.*,shop"]}', "expected one pattern"),
        ('  tables: {exclude: ["hr.pay\\u200b"]}', "invisible character"),
        ('  tables: {exclude: ["hr.\\ud800"]}', "lone surrogate"),
        ("  uncompress_events:", "expected true or false"),
        ("  keep_table_ids: 1", "[0].keep_table_ids (cdc): expected true or false"),
    ],
)
def test_mistake_in_a_filter_is_an_error(tmp_path, password, lines, message):
    with pytest.raises(UsersError) as raised:
        load_users(write(tmp_path, {"users.yaml": f"- user: cdc\n  {password}\n{lines}\n"}))
    assert message in str(raised.value)


@pytest.mark.parametrize(
    ("user", "password_file", "files"),
    [
        ("odrers", "orders", ["orders"]),
        ("orders", "odrers", ["orders"]),
        ("odrers", "odrers", ["orders"]),
        ("dcd", "ccd", ["cdc"]),
        ("Orders", "Orders", ["orders"]),
        ("team", "order.pw", ["orders.pw"]),
        ("team", "orders", ["orders.password"]),
        ("team", "../{directory}/orders.pw", ["orders.pw"]),
        ("cdc", "cdc", ["cdc", "cdc~", "cdc.bak"]),
    ],
)
def test_filtered_users_password_does_not_become_another_user(tmp_path, user, password_file, files):
    item = f"- {{user: {user}, password_file: {password_file.format(directory=tmp_path.name)}, {TABLES}}}"
    write(tmp_path, {"users.yaml": item, "replica": "secret", **dict.fromkeys(files, "secret")})
    assert filters(tmp_path) == {user: SHOP, "replica": None}


def test_user_with_a_similar_name_and_its_own_password_stays(tmp_path):
    write(tmp_path, {"users.yaml": f"- {{user: cdc-1, password_file: cdc-1, {TABLES}}}", "cdc-1": "a", "cdc-2": "b"})
    accounts, _ = load_users(tmp_path)
    assert filter_warnings(accounts) == ["user 'cdc-2': is not in users.yaml, so it receives all tables. List it there"]


@pytest.mark.parametrize("name", ["users.yml", "Users.yaml"])
def test_misnamed_list_is_an_error(tmp_path, name):
    with pytest.raises(UsersError, match=r"Rename it to users\.yaml"):
        load_users(write(tmp_path, {name: f"- {{user: cdc, password_file: cdc, {TABLES}}}", "cdc": "x"}))


@pytest.mark.parametrize("name", ["users.yaml", "cdc"])
def test_filter_outlives_a_deleted_file(tmp_path, name):
    users = Users(write(tmp_path, {"users.yaml": f"- {{user: cdc, password_file: cdc, {TABLES}}}", "cdc": "x"}))
    (tmp_path / name).unlink()
    assert users.find("cdc").tables == SHOP
    assert ("users.yaml: is missing" in users.problem()) == (name == "users.yaml")
    write(tmp_path, {"users.yaml": "[]", "cdc": "x"})
    assert (users.find("cdc").tables, users.problem()) == (None, "")


def test_replication_user_receives_the_binlogs_unchanged(tmp_path):
    text = f"- {{user: a, password: x, {TABLES}}}\n- {{user: b, password: x, uncompress_events: true}}\n"
    assert replication_user(write(tmp_path, {"users.yaml": text})) is None
    assert replication_user(write(tmp_path, {"users.yaml": text + "- {user: c, password: x}"})) == "c"


def test_user_whose_filter_has_a_mistake_cannot_log_in_and_that_is_logged_once(tmp_path, caplog):
    text = "- {user: repl, password: x}\n- {user: a, password: x, tables: {exclude: [hr.%]}}\n"
    write(tmp_path, {"users.yaml": text})
    workers = [Users(tmp_path, log_warnings=first) for first in (True, False)]
    write(tmp_path, {"users.yaml": text + "- {user: b, password: x, tables: {exclude: [hr.%]}}"})
    for users in workers:
        assert [bool(users.find(name)) for name in ("repl", "a", "b")] == [True, False, False]
        assert "'hr.%' is no wildcard" in users.problem()
    logged = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert [line.split(": ")[1] for line in logged] == [f"user '{user}' cannot log in" for user in "ab"]
