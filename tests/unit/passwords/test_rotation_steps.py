"""Which secrets a directory has, and the order of their change, with nodes that only record what they are given."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from support.errors import refused

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.changes.passwords.first_read_token import add_read_token
from kingbus_node.jobs.changes.passwords.inventory import find_secrets, select_secrets, shortest_name
from kingbus_node.jobs.changes.passwords.nodes import KnownReaders
from kingbus_node.jobs.changes.passwords.rotation import OldSecret, PasswordsRequest, Rotation
from kingbus_node.jobs.cluster_files.files import ClusterFiles
from kingbus_node.jobs.context import JobContext
from kingbus_node.util.tokens import TokenFile, read_only_tokens

CONFIGURATION = """
node: {name: one, data_dir: data}
source: {endpoints: ["db1:3306"], user: kingbus, password_file: source.password}
serve: {users_file: users.yaml, server_id: 7}
admin: {token_file: token}
"""
USERS = """
- {user: repl, password_file: repl.password}
- {user: twin, password_file: ./repl.password}
- {user: cdc, password_file: cdc.password, query_as: {user: cdc, password_file: a.password}}
- {user: inline, password: in-the-file, query_as: {user: cdc, password_file: b.password}}
- {user: outside, password_file: /nowhere/password}
"""


class Killed(BaseException):
    pass


class Nodes:
    """Notes the token to log in with, and the valid ones, whenever the files are applied."""

    def __init__(self, directory: Path, killed_at: int | None = None) -> None:
        self.files, self._killed_at = ClusterFiles(directory), killed_at
        self.states: list[tuple[str, set[str]]] = []

    def apply(self) -> None:
        self.files.write()
        if len(self.states) == self._killed_at:
            raise Killed
        token = TokenFile(self.files.directory / "token")
        self.states.append((token.read(), set(token.accepted())))

    def check_token(self, file: Path) -> None:
        assert file.read_text() in self.states[-1][1]

    def rotation(self, **options) -> Rotation:
        return Rotation(JobContext(cluster=None, client=None, observer=Impatient()), PasswordsRequest(**options), self)

    def rotate(self, given: bytes | None = None, **options):
        return self.rotation(**options).rotate(select_secrets(find_secrets(self.files), ["token"]), given)


class Impatient(Observer):
    def check_interrupt(self, seconds: float = 0.0) -> None:
        pass


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    files = {"kingbus.yaml": CONFIGURATION, "users.yaml": USERS, "token": " old\r\n"}
    for name, text in (files | {f"{name}.password": name for name in ("source", "repl", "cdc", "a", "b")}).items():
        (tmp_path / name).write_text(text)
    return tmp_path


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_owners_that_share_a_file_or_an_account_change_together(directory: Path):
    secrets = find_secrets(ClusterFiles(directory))
    found = {shortest_name(one, secrets): ([file.name for file in one.files], bool(one.obstacle)) for one in secrets}
    assert found == {
        "kingbus": (["source.password"], False),
        "repl": (["repl.password"], False),
        "user:cdc": (["cdc.password"], False),
        "account:cdc": (["a.password", "b.password"], False),
        "inline": ([], True),
        "outside": (["password"], True),
        "token": (["token"], False),
    }
    assert select_secrets(secrets, ["twin"]) == select_secrets(secrets, ["repl"])
    assert len(select_secrets(secrets, ["cdc"])) == 2
    with refused(Reason.REQUEST, naming="rpl"):
        select_secrets(secrets, ["repl", "rpl"])


def test_users_of_a_directory_need_no_entry(directory: Path):
    (directory / "kingbus.yaml").write_text(CONFIGURATION.replace("users.yaml", "users"))
    (directory / "users").mkdir()
    (directory / "users/reader").write_text("reads")
    (secret,) = select_secrets(find_secrets(ClusterFiles(directory)), ["reader"])
    assert (secret.files, secret.obstacle) == ((directory / "users/reader",), None)


def test_both_are_valid_before_and_after_the_switch(directory: Path):
    nodes = Nodes(directory)
    assert nodes.rotate(b"new") == {}
    assert nodes.states == [("old", {"old", "new"}), ("new", {"old", "new"}), ("new", {"new"})]


@pytest.mark.parametrize("killed_at", range(3))
def test_repeat_finishes_with_the_same_secret(directory: Path, killed_at: int):
    names = {*contents(directory), ".gitignore"}
    with pytest.raises(Killed):
        Nodes(directory, killed_at=killed_at).rotate(b"new")
    before = contents(directory)
    with refused(Reason.UNFINISHED):
        Nodes(directory).rotate(b"another")
    assert contents(directory) == before

    nodes = Nodes(directory)
    nodes.rotate()
    assert (len(nodes.states), nodes.states[-1]) == (3 - killed_at, ("new", {"new"}))
    assert set(contents(directory)) == names


def test_kept_secret_is_valid_until_it_is_discarded(directory: Path):
    nodes = Nodes(directory)
    (kept,) = nodes.rotate(b"new", old=OldSecret.LATER)
    assert nodes.states[-1] == ("new", {"old", "new"})
    with refused(Reason.UNFINISHED, naming="kingbus passwords discard"):
        Nodes(directory).rotate()
    rotation = nodes.rotation()
    rotation.discard([rotation.progress.find(kept)])
    assert nodes.states[-1] == ("new", {"new"})
    assert rotation.progress.find(kept) is None


class PartlySilentNodes(Nodes):
    def view(self):
        return SimpleNamespace(nodes=(), has_failover=False)

    def readers(self) -> KnownReaders:
        return KnownReaders((), silent=["two"])


def test_old_password_stays_valid_while_a_node_does_not_list_its_readers(directory: Path):
    nodes = PartlySilentNodes(directory)
    (kept,) = nodes.rotation().rotate(select_secrets(find_secrets(nodes.files), ["repl"]), None)
    before, rotation = contents(directory), nodes.rotation()
    with refused(Reason.IN_USE):
        rotation.discard([rotation.progress.find(kept)])
    assert contents(directory) == before

    rotation = nodes.rotation(force=True)
    rotation.discard([rotation.progress.find(kept)])
    assert rotation.progress.find(kept) is None


def test_new_read_token_does_not_revive_one_that_was_withdrawn(directory: Path):
    (directory / ".read-token.rotating-old").write_text("leaked")
    nodes = Nodes(directory)
    nodes.check_token = lambda _: None
    add_read_token(nodes, Impatient(), b"new")
    assert read_only_tokens(ClusterFiles(directory).find_read_token()) == ["new"]
