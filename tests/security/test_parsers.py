"""Every parser of external input returns a value or a clear error. These tests fuzz each kind of input:

==================================================  ==================================================================
MySQL packets, logins, commands, compression        tests/unit/wire, tests/unit/source/test_compression.py
statements                                          tests/unit/serve/test_lexer.py, test_sql.py
a whole session                                     tests/unit/serve/test_session.py
binlog events, GTID sets                            tests/unit/binlog/test_fuzz_binlog.py
a source's dump                                     tests/unit/source/test_fuzz.py, test_faulty_source.py
Raft greetings, frames, messages                    tests/unit/cluster/test_hello.py, test_frames.py,
                                                    test_fuzz_messages.py
entries, copied segments                            tests/unit/store/test_entry.py, test_transfer.py, test_recovery.py
requests to the admin API                           test_admin_requests.py
a source's answers to statements, acknowledgements
of replicas, configuration and users                here
==================================================  ==================================================================
"""

import contextlib
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus_node.config.loader import ConfigError, parse
from kingbus_node.config.schema import Config, SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.queries import Queries, Row
from kingbus_node.serve.dump.semisync import Acknowledgements
from kingbus_node.serve.users import UsersError, load_users
from kingbus_node.source.checks import ReplicaIdentity, check_and_register
from kingbus_node.util.addresses import Address
from kingbus_node.wire.errors import MalformedError

pytestmark = pytest.mark.fuzz

VALUES = st.none() | st.text(max_size=20) | st.integers().map(str) | st.sampled_from([
    "1", "0", "ON", "OFF", "ROW", "CRC32", "NONE", "nan", "inf", "1e999", "binlog.000001",
    "0-1-5", "0-1-0", "4294967296-1-1", "77777777-e697-11f1-8268-02fc00000002:1-5", "x:1", "a:1-0",
])  # fmt: skip
ROWS = st.lists(st.lists(VALUES, max_size=3).map(tuple), max_size=3)
PLAIN = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=20)
DOCUMENTS = st.recursive(
    PLAIN, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=9) | st.integers(), inner)
)


class ScriptedConnection(Queries):
    """A fake source connection that returns the given results, and after them always a row of "1" values."""

    tls = compression = None
    warnings: tuple[str, ...] = ()
    endpoint = Address("127.0.0.1", 3306)

    def __init__(self, greeting: str, answers: list[Sequence[Row]]) -> None:
        self.dialect = Dialect.of(greeting)
        self._answers = answers

    def query(self, _sql: str) -> Sequence[Row]:
        answer = self._answers.pop(0) if self._answers else [("1", "1")]
        if not answer:
            raise QueryError(1193, "Unknown system variable")
        return answer

    def table(self, sql: str) -> list[dict[str, str | None]]:
        return [dict(zip(("Master_Host", "Master_Port", "Master_User"), row, strict=False)) for row in self.query(sql)]

    def execute(self, _command: bytes) -> None:
        return


@given(greeting=st.sampled_from(["9.7.4", "10.11.18-MariaDB", "mariadb", ""]), answers=st.lists(ROWS, max_size=25))
def test_fuzz_source_query_results(greeting: str, answers: list[Sequence[Row]]) -> None:
    values = SourceSettings.model_validate({"endpoints": ["127.0.0.1:1"], "user": "repl"})
    connection = cast("ServerConnection", ScriptedConnection(greeting, answers))
    with contextlib.suppress(ServerError):
        check_and_register(connection, values, ReplicaIdentity(100, "77777777-e697-11f1-8268-02fc00000001"), 2.0, None)


@given(pieces=st.lists(st.binary(max_size=40) | st.just(b"\x0a\0\0\0\xef" + bytes(9)), max_size=10))
def test_fuzz_semi_sync_acknowledgements(pieces: list[bytes]) -> None:
    acknowledgements = Acknowledgements()
    with contextlib.suppress(MalformedError):
        for piece in pieces:
            acknowledgements.feed(piece)


@settings(max_examples=settings().max_examples // 4)
@given(document=DOCUMENTS | st.dictionaries(st.sampled_from(sorted(Config.model_fields)), DOCUMENTS))
def test_fuzz_configuration(document: object) -> None:
    with contextlib.suppress(ConfigError):
        parse(document, Path("/nowhere"), {})


KEYS = st.sampled_from(["user", "password", "password_file", "auth_string", "plugins", "privileges", "require_tls"])


@settings(max_examples=settings().max_examples // 10)
@given(content=st.binary(max_size=60) | st.lists(st.dictionaries(KEYS, DOCUMENTS)).map(lambda a: yaml.dump(a).encode()))
def test_fuzz_users_file(content: bytes) -> None:
    with TemporaryDirectory() as directory:
        file = Path(directory) / "users.yaml"
        file.write_bytes(content)
        with contextlib.suppress(UsersError):
            load_users(file)
